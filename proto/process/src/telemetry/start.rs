//! Puts the layers together once a process.

use std::path::PathBuf;

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing_subscriber::filter::{EnvFilter, LevelFilter, filter_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use super::batches::Batches;
use super::span_file::SpanFile;
use super::{LogFormat, Options, TRACE};
use crate::terminal::LogLines;

/// The tracing level of the spans that [`traced!`](crate::traced) creates.
const SPAN_LEVEL: LevelFilter = LevelFilter::INFO;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("--log-level is no filter: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    #[error("cannot keep spans in {path}: {source}")]
    SpanFile {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot export to the OTLP collector: {0}")]
    Otlp(#[from] opentelemetry_otlp::ExporterBuildError),
    #[error("logging was set up before: {0}")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
}

/// Holds what must be flushed before the process ends.
pub struct Telemetry {
    provider: Option<SdkTracerProvider>,
}

impl Telemetry {
    /// Writes out the spans that still wait.
    pub fn finish(self) {
        if let Some(provider) = self.provider
            && let Err(error) = provider.shutdown()
        {
            tracing::warn!(%error, "spans were lost at the end");
        }
    }
}

/// Sets up the logs and traces of a process; called inside its runtime, once.
pub fn start(process: &'static str, options: &Options) -> Result<Telemetry, Error> {
    let filter = EnvFilter::try_new(options.filter())?;
    let format = tracing_subscriber::fmt::layer().with_target(true);
    let logs: Box<dyn Layer<Registry> + Send + Sync> = match options.log_format {
        LogFormat::Text => format
            .with_ansi(false)
            .with_writer(|| LogLines(std::io::stderr()))
            .with_filter(filter)
            .boxed(),
        LogFormat::Json => format
            .json()
            .with_writer(std::io::stderr)
            .with_filter(filter)
            .boxed(),
    };
    let provider = tracer_provider(process, options)?;
    let traces = provider.as_ref().map(|provider| {
        let tracer = provider.tracer("keelson");
        // Without the level hint, every filter would see each debug event of the libraries. sled
        // has 36 for one write.
        let ours = filter_fn(|metadata| metadata.target() == TRACE).with_max_level_hint(SPAN_LEVEL);
        // Attributes about the code say nothing about the cluster.
        let plain = tracing_opentelemetry::layer()
            .with_location(false)
            .with_threads(false)
            .with_target(false);
        plain
            .with_tracked_inactivity(false)
            .with_tracer(tracer)
            .with_filter(ours)
    });
    tracing_subscriber::registry()
        .with(logs)
        .with(traces)
        .try_init()?;
    Ok(Telemetry { provider })
}

/// Builds the provider that exports spans to files, to a collector or to both. Returns `None` if
/// neither is configured.
fn tracer_provider(
    process: &'static str,
    options: &Options,
) -> Result<Option<SdkTracerProvider>, Error> {
    if options.trace_dir.is_none() && options.otlp_endpoint.is_none() {
        return Ok(None);
    }
    let resource = Resource::builder().with_service_name(process).build();
    let mut provider = SdkTracerProvider::builder().with_resource(resource.clone());
    if let Some(directory) = &options.trace_dir {
        let file = SpanFile::create(directory, process).map_err(|source| Error::SpanFile {
            path: directory.clone(),
            source,
        })?;
        provider = provider.with_span_processor(Batches::start(file, &resource));
    }
    if let Some(endpoint) = &options.otlp_endpoint {
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .build()?;
        provider = provider.with_span_processor(Batches::start(exporter, &resource));
    }
    Ok(Some(provider.build()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn with_traces_no_more_is_looked_at_than_is_logged() {
        let directory = tempfile::tempdir().expect("a directory");
        let options = Options {
            trace_dir: Some(directory.path().to_owned()),
            ..Options::default()
        };
        let telemetry = start("test", &options).expect("nobody else logs here");
        assert_eq!(LevelFilter::current(), SPAN_LEVEL);
        assert!(!crate::traced!("a span").is_disabled());
        telemetry.finish();
    }
}
