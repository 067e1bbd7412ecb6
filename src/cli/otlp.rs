//! Sends spans to the collector that the standard variables of OpenTelemetry name, with OTLP over gRPC.

use std::env::var_os;
use std::error::Error;
use std::time::Duration;

use opentelemetry::{KeyValue, global};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::runtime::{Builder, Runtime};

/// A collector that is down delays the end of the process by at most this time.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// Sends the last spans when it is dropped.
pub struct Export {
    provider: SdkTracerProvider,
    /// Its own, so that a slow collector delays no request.
    _runtime: Runtime,
}

impl Export {
    /// `None` if no collector is set. Locks must also work with a wrong one, so that is only logged.
    pub fn start(service: &'static str, instance: Option<&str>) -> Option<Self> {
        var_os("OTEL_EXPORTER_OTLP_ENDPOINT").or_else(|| var_os("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"))?;
        let instance = instance.map(|address| KeyValue::new("service.instance.id", address.to_owned()));
        let mut resource = Resource::builder().with_attributes(instance);
        if var_os("OTEL_SERVICE_NAME").is_none() {
            resource = resource.with_service_name(service);
        }
        let started = Self::of(resource.build());
        started
            .inspect_err(|error| tracing::warn!("no traces are sent: {error}; check OTEL_EXPORTER_OTLP_ENDPOINT"))
            .ok()
    }

    fn of(resource: Resource) -> Result<Self, Box<dyn Error>> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let exporter = runtime.block_on(async { SpanExporter::builder().with_tonic().build() })?;
        let provider = SdkTracerProvider::builder()
            .with_resource(resource)
            .with_batch_exporter(exporter)
            .build();
        global::set_tracer_provider(provider.clone());
        Ok(Self {
            provider,
            _runtime: runtime,
        })
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        // The library has logged the reason.
        let _ = self.provider.shutdown_with_timeout(FLUSH_MAX);
    }
}
