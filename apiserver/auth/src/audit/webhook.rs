//! The webhook backend: events are posted as an EventList, one batch at a time.

use std::collections::VecDeque;
use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::losses::Losses;
use super::policy::API_VERSION;

/// What may wait for the webhook, whatever the number of events.
const BUFFER_BYTES: usize = 64 << 20;
/// A batch ends with the event that brings it past this size.
const BATCH_BYTES: usize = 8 << 20;
/// For a batch with all its attempts.
const BATCH_TIMEOUT: Duration = Duration::from_secs(120);
/// For what a request or the server's shutdown waits for.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) struct Batching {
    pub buffer_size: usize,
    pub max_size: usize,
    pub max_wait: Duration,
}

pub(super) struct Webhook {
    client: ConfiguredWebhook,
    batching: Batching,
    /// An event stays here until its batch has been posted, so that a shutdown in between still
    /// sends it.
    waiting: Mutex<Waiting>,
    arrived: Notify,
    losses: Losses,
}

#[derive(Default)]
struct Waiting {
    events: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Webhook {
    pub fn new(client: ConfiguredWebhook, batching: Batching, losses: Losses) -> Webhook {
        Webhook {
            client,
            batching,
            waiting: Mutex::default(),
            arrived: Notify::new(),
            losses,
        }
    }

    pub fn enqueue(&self, event: Vec<u8>) {
        let mut waiting = self.waiting.lock();
        if waiting.events.len() >= self.batching.buffer_size
            || waiting.bytes + event.len() > BUFFER_BYTES
        {
            return self
                .losses
                .add(1, "the webhook does not keep up with the events");
        }
        waiting.bytes += event.len();
        waiting.events.push_back(event);
        if waiting.events.len() == 1 || waiting.events.len() == self.batching.max_size {
            self.arrived.notify_one();
        }
    }

    /// Posts one event before it returns. False: it is lost.
    pub async fn post_now(&self, event: &[u8]) -> bool {
        self.post(event_list(&[event]), 1, SHORT_TIMEOUT).await
    }

    /// Posts batches until the future is dropped.
    pub async fn run(&self) {
        loop {
            self.until_waiting(1).await;
            // A full batch goes at once, and any other when its time is over.
            let _ = tokio::time::timeout(
                self.batching.max_wait,
                self.until_waiting(self.batching.max_size),
            )
            .await;
            self.post_batch(BATCH_TIMEOUT).await;
        }
    }

    /// Posts what waits, for as long as a shutdown allows. [`run`](Self::run) has ended.
    pub async fn close(&self) {
        let all = async {
            while !self.waiting.lock().events.is_empty() {
                self.post_batch(SHORT_TIMEOUT).await;
            }
        };
        if tokio::time::timeout(SHORT_TIMEOUT, all).await.is_err() {
            self.losses.add(
                self.waiting.lock().events.len(),
                "the server is shutting down",
            );
        }
    }

    async fn until_waiting(&self, events: usize) {
        while self.waiting.lock().events.len() < events {
            self.arrived.notified().await;
        }
    }

    async fn post_batch(&self, timeout: Duration) {
        let (list, events, bytes) = {
            let waiting = self.waiting.lock();
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for event in waiting.events.iter().take(self.batching.max_size) {
                batch.push(event.as_slice());
                bytes += event.len();
                if bytes >= BATCH_BYTES {
                    break;
                }
            }
            (event_list(&batch), batch.len(), bytes)
        };
        self.post(list, events, timeout).await;
        let mut waiting = self.waiting.lock();
        waiting.events.drain(..events);
        waiting.bytes -= bytes;
    }

    #[keelson_process::boxed]
    async fn post(&self, list: Vec<u8>, events: usize, timeout: Duration) -> bool {
        let posted = self.client.post(list.into(), timeout).await;
        posted
            .inspect_err(|error| self.losses.add(events, error))
            .is_ok()
    }
}

fn event_list(events: &[&[u8]]) -> Vec<u8> {
    let head =
        format!(r#"{{"kind":"EventList","apiVersion":"{API_VERSION}","metadata":{{}},"items":["#);
    [head.as_bytes(), &events.join(&b','), b"]}"].concat()
}
