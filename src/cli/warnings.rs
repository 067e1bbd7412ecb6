//! The warnings of `kapu serve` that `kapu status --check` and the metrics report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::status::{Findings, Topic, Warning};

/// The current warning for each topic. Clones share them.
#[derive(Clone, Default)]
pub struct Warnings {
    texts: Arc<Mutex<BTreeMap<Topic, String>>>,
    pub findings: watch::Sender<Findings>,
}

impl Warnings {
    /// Each known client may read the text, so it must have no details of files.
    pub fn set(&self, topic: Topic, text: Option<&str>) {
        let mut texts = self.texts.lock().unwrap_or_else(PoisonError::into_inner);
        match text {
            Some(text) => texts.insert(topic, text.to_owned()),
            None => texts.remove(&topic),
        };
        let all = texts.iter().map(|(topic, text)| Warning {
            topic: topic.name().to_owned(),
            text: text.clone(),
        });
        self.findings.send_modify(|findings| findings.warnings = all.collect());
    }
}
