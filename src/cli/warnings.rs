//! The warnings of `kapu serve` that `kapu status --check` and the metrics report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::status::SecurityStatus;

/// What a warning is about, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Rival,
    DataDirectory,
    RefusedCertificate,
    RefusedFile,
    AuditLog,
    Expiry,
}

/// The current warning for each topic. Clones share them.
#[derive(Clone, Default)]
pub struct Warnings {
    texts: Arc<Mutex<BTreeMap<Topic, String>>>,
    pub status: watch::Sender<SecurityStatus>,
}

impl Warnings {
    /// Each known client may read the text, so it must have no details of files.
    pub fn set(&self, topic: Topic, text: Option<&str>) {
        let mut texts = self.texts.lock().unwrap_or_else(PoisonError::into_inner);
        match text {
            Some(text) => texts.insert(topic, text.to_owned()),
            None => texts.remove(&topic),
        };
        let all = Vec::from_iter(texts.values().map(String::as_str)).join(". Also, ");
        self.status.send_modify(|status| status.warning = all);
    }
}
