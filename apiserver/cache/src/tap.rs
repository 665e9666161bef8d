//! The store's events as the feed gets them, for one reader that needs every key: the history.
//!
//! The feed never waits for that reader. What does not fit into the queue is dropped, the next
//! [`Batch`] then begins later than the last one ended, and the reader gets the rest from the store
//! itself ([`Replay`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use apiserver_storage::{Error, Store};
use keelson_grpc::etcdserverpb::watch_request::RequestUnion;
use keelson_grpc::etcdserverpb::{WatchProgressRequest, WatchRequest, WatchResponse};
use keelson_grpc::mvccpb::Event;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Cache, feed};

/// The reader holds one batch while the next one fills, so twice this may be in memory.
const QUEUE_BYTES: usize = 8 << 20;
/// What an event takes in memory beside its key and value.
const EVENT_BYTES: usize = 256;
/// A replay that is silent for this long asks the store how far it is.
const SILENCE: Duration = Duration::from_secs(1);
const MAX_SILENT_PERIODS: usize = 30;

/// All events of the revisions after `after`, up to and including `through`.
#[derive(Default)]
pub struct Batch {
    pub after: i64,
    pub through: i64,
    pub events: Vec<Event>,
}

#[derive(Default)]
pub struct Tap {
    is_open: AtomicBool,
    /// With the size of its events.
    queue: Mutex<(Batch, usize)>,
    filled: Notify,
}

impl Cache {
    pub fn tap(&self) -> &Tap {
        &self.tap
    }
}

impl Tap {
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// The feed begins a watch.
    pub(super) fn resume(&self, after: i64) {
        let mut queue = self.queue.lock();
        if queue.0.through != after {
            *queue = (Batch::empty(after), 0);
            self.filled.notify_one();
        }
    }

    pub fn push(&self, response: &WatchResponse) {
        let mut queue = self.queue.lock();
        let (batch, bytes) = &mut *queue;
        let Some(through) = reached(response).filter(|through| *through > batch.through) else {
            return;
        };
        let pairs = response.events.iter().filter_map(|event| event.kv.as_ref());
        *bytes += pairs
            .map(|pair| EVENT_BYTES + pair.key.len() + pair.value.len())
            .sum::<usize>();
        if batch.after == batch.through {
            self.filled.notify_one();
        }
        if self.is_open() && *bytes <= QUEUE_BYTES {
            batch.through = through;
            batch.events.extend_from_slice(&response.events);
        } else {
            *queue = (Batch::empty(through), 0);
        }
    }

    /// Returns when there may be something new for [`take`](Self::take).
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    pub fn take(&self) -> Batch {
        let mut queue = self.queue.lock();
        let rest = (Batch::empty(queue.0.through), 0);
        std::mem::replace(&mut *queue, rest).0
    }
}

impl Batch {
    fn empty(revision: i64) -> Batch {
        Batch {
            after: revision,
            through: revision,
            events: Vec::new(),
        }
    }
}

/// The revision up to which a watch has sent everything with this response. The response to its
/// creation says nothing of that.
fn reached(response: &WatchResponse) -> Option<i64> {
    match response.events.last() {
        Some(event) => event.kv.as_ref().map(|pair| pair.mod_revision),
        None => response
            .header
            .as_ref()
            .filter(|_| !response.created)
            .map(|header| header.revision),
    }
}

/// A watch of its own on what the store still has.
pub struct Replay<'a> {
    store: &'a Store,
    call: feed::WatchCall,
    after: i64,
}

pub enum Replayed {
    Batch(Batch),
    /// The store has nothing from before this revision.
    Compacted(i64),
}

impl Replay<'_> {
    pub async fn start(store: &Store, after: i64) -> Result<Replay<'_>, Error> {
        let opening =
            async { feed::open(store.endpoints().connect().await?.channel, after + 1).await };
        let call = tokio::time::timeout(SILENCE * MAX_SILENT_PERIODS as u32, opening).await;
        Ok(Replay {
            store,
            call: call.unwrap_or(Err(Error::TimedOut))?,
            after,
        })
    }

    pub async fn next(&mut self) -> Result<Replayed, Error> {
        let (requests, responses) = &mut self.call;
        for _ in 0..MAX_SILENT_PERIODS {
            let Ok(response) = tokio::time::timeout(SILENCE, responses.message()).await else {
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                // A full buffer means that a request is under way already.
                let _ = requests.try_send(WatchRequest {
                    request_union: Some(request),
                });
                continue;
            };
            let response = response.map_err(|status| Error::from_status(&status))?;
            let mut response =
                response.ok_or_else(|| Error::Lost("the stream ended".to_owned()))?;
            if response.compact_revision > 0 {
                return Ok(Replayed::Compacted(response.compact_revision));
            }
            if response.canceled {
                return Err(Error::Lost(format!(
                    "cancelled: {}",
                    response.cancel_reason
                )));
            }
            if let Some(through) = reached(&response).filter(|through| *through > self.after) {
                self.store.decrypt_events(&mut response).await;
                let after = std::mem::replace(&mut self.after, through);
                return Ok(Replayed::Batch(Batch {
                    after,
                    through,
                    events: response.events,
                }));
            }
        }
        Err(Error::TimedOut)
    }
}

#[cfg(test)]
mod tests {
    use keelson_grpc::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_batch_says_what_was_dropped_before_it() {
        let tap = Tap::default();
        let push = |mod_revision, bytes| {
            let pair = KeyValue {
                mod_revision,
                value: vec![0; bytes].into(),
                ..KeyValue::default()
            };
            tap.push(&WatchResponse {
                events: vec![Event {
                    kv: Some(pair),
                    ..Event::default()
                }],
                ..Default::default()
            });
        };
        let take =
            || Some(tap.take()).map(|batch| (batch.after, batch.through, batch.events.len()));
        tap.resume(10);
        push(11, 1);
        tap.open();
        push(12, 1);
        tap.resume(12);
        push(14, 1);
        assert_eq!(take(), Some((11, 14, 2)));
        push(15, QUEUE_BYTES / 2);
        push(16, QUEUE_BYTES / 2);
        push(17, 1);
        assert_eq!(take(), Some((16, 17, 1)));
        push(18, 1);
        tap.resume(20);
        assert_eq!(take(), Some((20, 20, 0)));
    }
}
