//! Exports spans in batches, soon after they end, and wakes nobody while there are none.
//!
//! The SDK's processor has a fixed period. One that is short enough for `keelson trace` would be most of an idle process' wake-ups.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, Span, SpanData, SpanExporter, SpanProcessor};

/// Spans that wait for a file or a collector; more are dropped, and the exporter logs how many. The queue's memory
/// (near 400 bytes a span) is resident from the start.
const QUEUE: usize = 2048;
/// A trace can be read this long after its last span ended.
const DELAY: Duration = Duration::from_millis(200);
/// The SDK's own period, which exports what a failed flush has left.
const PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Batches {
    processor: Arc<BatchSpanProcessor>,
    has_spans: SyncSender<()>,
}

impl Batches {
    pub(super) fn start(exporter: impl SpanExporter + 'static, resource: &Resource) -> Self {
        let config = BatchConfigBuilder::default().with_max_queue_size(QUEUE).with_scheduled_delay(PERIOD).build();
        let mut processor = BatchSpanProcessor::builder(exporter).with_batch_config(config).build();
        processor.set_resource(resource);
        let processor = Arc::new(processor);
        let (has_spans, signals) = sync_channel(1);
        let flushed = processor.clone();
        // It runs none of our code, and without it the SDK's period still exports every span.
        std::thread::spawn(move || {
            for () in signals {
                std::thread::sleep(DELAY);
                // The processor logs why an export fails.
                let _ = flushed.force_flush();
            }
        });
        Self { processor, has_spans }
    }
}

impl SpanProcessor for Batches {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        self.processor.on_end(span);
        // If the channel is full, a flush is still to come.
        let _ = self.has_spans.try_send(());
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.processor.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.processor.shutdown_with_timeout(timeout)
    }
}
