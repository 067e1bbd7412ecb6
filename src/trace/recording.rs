//! Spans for the global tracer provider of OpenTelemetry.

use std::fmt::Display;

use opentelemetry::global::{self, BoxedSpan};
use opentelemetry::trace::{Span as _, SpanContext, SpanKind, Status, TraceContextExt as _, TraceState, Tracer as _};
use opentelemetry::{Context, KeyValue, SpanId, TraceFlags, TraceId};

use super::{Side, Trace};

/// A step of a traced request. It ends when it is dropped.
pub struct Span {
    span: BoxedSpan,
    parent: Trace,
}

impl Span {
    /// Starts a new trace; `None` if there is no provider, or if its sampler does not want it.
    #[must_use]
    pub fn root(name: &'static str) -> Option<Self> {
        let span = global::tracer("kapu").start(name);
        sampled(span.span_context()).map(|parent| Self { span, parent })
    }

    pub(crate) fn start(parent: Trace, side: Side, name: &'static str) -> Self {
        let (kind, is_remote) = match side {
            Side::Client => (SpanKind::Client, false),
            Side::Server => (SpanKind::Server, true),
            Side::Replica => (SpanKind::Consumer, true),
        };
        let (id, span) = (TraceId::from_bytes(parent.id), SpanId::from_bytes(parent.span));
        let context = SpanContext::new(id, span, TraceFlags::SAMPLED, is_remote, TraceState::NONE);
        let (tracer, context) = (global::tracer("kapu"), Context::new().with_remote_span_context(context));
        let span = tracer
            .span_builder(name)
            .with_kind(kind)
            .start_with_context(&tracer, &context);
        Self { span, parent }
    }

    /// The parent for the next step.
    pub(crate) fn trace(&self) -> Trace {
        sampled(self.span.span_context()).unwrap_or(self.parent)
    }

    pub(crate) fn set(&mut self, key: &'static str, value: impl Display) {
        self.span.set_attribute(KeyValue::new(key, value.to_string()));
    }

    pub(crate) fn end<T>(mut self, result: &Result<T, impl Display>) {
        if let Err(error) = result {
            self.span.set_status(Status::error(error.to_string()));
        }
    }
}

/// The active span of the program that uses the client.
pub fn of_program() -> Option<Trace> {
    Context::map_current(|context| sampled(context.span().span_context()))
}

fn sampled(span: &SpanContext) -> Option<Trace> {
    span.is_sampled().then(|| Trace {
        id: span.trace_id().to_bytes(),
        span: span.span_id().to_bytes(),
    })
}
