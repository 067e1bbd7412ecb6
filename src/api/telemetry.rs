//! The metrics and the span of one request, from the entrance to its result.

use super::metrics::{OutcomeLabel, Timer};
use super::port::Port;
use crate::error::RequestError;
use crate::lock::{Outcome, Request, RequestKind};
use crate::trace::{self, Side, Span, Trace};

pub struct Telemetry {
    timer: Option<Timer>,
    /// Boxed, because few requests have one.
    span: Option<Box<Span>>,
}

impl Telemetry {
    pub fn begin(port: &Port, request: &Request) -> Self {
        let span = trace::current().map(|parent| {
            let mut span = Span::start(parent, Side::Server, RequestKind::of(request).name());
            span.set("kapu.node", port.node);
            if let Some(resource) = request.resource() {
                span.set("kapu.resource", resource.as_str());
            }
            Box::new(span)
        });
        let timer = port
            .options
            .exporter
            .as_ref()
            .map(|exporter| exporter.requests.begin(request));
        Self { timer, span }
    }

    pub fn trace(&self) -> Option<Trace> {
        self.span.as_deref().map(Span::trace)
    }

    pub fn end(self, result: &Result<Outcome, RequestError>) {
        if let Some(mut timer) = self.timer {
            timer.outcome = OutcomeLabel::of(result);
        }
        if let Some(mut span) = self.span {
            span.set("kapu.outcome", OutcomeLabel::NAMES[OutcomeLabel::of(result) as usize]);
            span.end(result);
        }
    }
}
