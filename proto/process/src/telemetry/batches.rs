//! Exports spans in batches, soon after they end. While there are none it wakes nobody and holds no
//! memory.
//!
//! The SDK's processor has a fixed period, and one that is short enough for `keelson trace` would
//! be most of an idle process' wake-ups. Its queue is resident from the start, too: 800 kB in each
//! process.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{Span, SpanData, SpanExporter, SpanProcessor};
use parking_lot::{Condvar, Mutex};

/// At most this many spans wait for export. Further ones are dropped, and their number is logged.
const MAX_QUEUED_SPANS: usize = 2048;
/// One export request has at most this many spans, and a full batch is exported without delay.
const MAX_BATCH_SPANS: usize = 512;
/// A partial batch waits this long for more spans before it is exported.
const DELAY: Duration = Duration::from_millis(200);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The spans that wait for export.
#[derive(Debug, Default)]
struct Queue {
    spans: Vec<SpanData>,
    dropped: u64,
    /// Each of these senders is signalled once the spans are exported.
    flushes: Vec<Sender<()>>,
}

/// A span processor that queues finished spans for a background thread to export.
#[derive(Clone, Debug, Default)]
pub(super) struct Batches {
    queue: Arc<Mutex<Queue>>,
    changed: Arc<Condvar>,
}

impl Batches {
    /// Starts the thread that exports queued spans, and returns the processor that feeds it.
    pub(super) fn start(mut exporter: impl SpanExporter + 'static, resource: &Resource) -> Self {
        exporter.set_resource(resource);
        let batches = Self::default();
        let exported = batches.clone();
        std::thread::spawn(move || {
            let _no_spans_of_its_own = Context::enter_telemetry_suppressed_scope();
            loop {
                let export = export(&exporter, exported.take_when_due());
                // A panic costs only these spans, and has been logged.
                let _ =
                    futures::executor::block_on(crate::supervision::caught("span-export", export));
            }
        });
        batches
    }

    /// Blocks until a batch is full, the delay is over or a flush is requested, and takes all that
    /// is queued.
    fn take_when_due(&self) -> Queue {
        let mut queue = self.queue.lock();
        self.changed.wait_while(&mut queue, |queue| {
            queue.spans.is_empty() && queue.flushes.is_empty()
        });
        self.changed.wait_while_for(
            &mut queue,
            |queue| queue.spans.len() < MAX_BATCH_SPANS && queue.flushes.is_empty(),
            DELAY,
        );
        std::mem::take(&mut *queue)
    }
}

/// Exports the spans in batches, logs any losses, and signals the callers that wait for a flush.
async fn export(
    exporter: &impl SpanExporter,
    Queue {
        spans,
        dropped,
        flushes,
    }: Queue,
) {
    let mut spans = spans.into_iter();
    while spans.len() > 0 {
        if let Err(error) = exporter
            .export(spans.by_ref().take(MAX_BATCH_SPANS).collect())
            .await
        {
            tracing::error!(%error, "cannot export spans");
        }
    }
    if dropped > 0 {
        tracing::warn!(
            dropped,
            "spans were dropped, since they end faster than they are exported"
        );
    }
    for flush in flushes {
        // The caller may have stopped waiting.
        let _ = flush.send(());
    }
}

impl SpanProcessor for Batches {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        let mut queue = self.queue.lock();
        if queue.spans.len() >= MAX_QUEUED_SPANS {
            queue.dropped += 1;
            return;
        }
        queue.spans.push(span);
        if matches!(queue.spans.len(), 1 | MAX_BATCH_SPANS) {
            self.changed.notify_one();
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.shutdown_with_timeout(FLUSH_TIMEOUT)
    }

    /// Flushes the queue. The export thread ends only with the process.
    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        let (flush, flushed) = channel();
        self.queue.lock().flushes.push(flush);
        self.changed.notify_one();
        flushed
            .recv_timeout(timeout)
            .map_err(|_| OTelSdkError::Timeout(timeout))
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::{Tracer, TracerProvider};
    use opentelemetry_sdk::trace::SdkTracerProvider;

    use super::*;

    /// Tells the size of each batch.
    #[derive(Debug)]
    struct Sizes(Sender<usize>);

    impl SpanExporter for Sizes {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.0
                .send(batch.len())
                .map_err(|_| OTelSdkError::AlreadyShutdown)
        }
    }

    fn end_spans(batches: &Batches, count: usize) -> SdkTracerProvider {
        let provider = SdkTracerProvider::builder()
            .with_span_processor(batches.clone())
            .build();
        (0..count).for_each(|_| drop(provider.tracer("test").start("span")));
        provider
    }

    #[test]
    fn a_lone_span_is_exported_unasked_and_the_last_ones_at_the_end() {
        let (sizes, exported) = channel();
        let batches = Batches::start(Sizes(sizes), &Resource::builder_empty().build());
        let _running = end_spans(&batches, 1);
        assert_eq!(exported.recv(), Ok(1));
        end_spans(&batches, 3)
            .shutdown()
            .expect("they are exported");
        assert_eq!(exported.try_iter().sum::<usize>(), 3);
        assert_eq!(batches.queue.lock().spans.capacity(), 0);
    }

    #[test]
    fn a_full_queue_drops_spans_and_goes_out_in_batches() {
        let (batches, (sizes, exported)) = (Batches::default(), channel());
        let provider = end_spans(&batches, MAX_QUEUED_SPANS + 7);
        let queue = batches.take_when_due();
        assert_eq!(queue.dropped, 7);
        futures::executor::block_on(export(&Sizes(sizes), queue));
        assert_eq!(
            Vec::from_iter(exported),
            [MAX_BATCH_SPANS; MAX_QUEUED_SPANS / MAX_BATCH_SPANS]
        );
        assert!(
            provider.shutdown_with_timeout(Duration::ZERO).is_err(),
            "nobody exports here"
        );
    }
}
