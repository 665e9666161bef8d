//! How the server itself follows a kind: without the bookmarks, the end and the limits that clients
//! have.

use std::sync::Arc;

use apiserver_registry::Kind;
use tokio::sync::watch as channel;

use super::kind_cache::KindCache;
use super::{Cache, Event};

/// Events that travel together at most.
const BATCH: usize = 256;

pub struct Follower {
    source: Arc<KindCache>,
    head: channel::Receiver<u64>,
    cursor: u64,
}

impl Cache {
    /// Every change of the kind from now on. None: the cache is being filled anew.
    pub fn follow(&self, kind: &Kind) -> Option<Follower> {
        let source = self.of(kind);
        let (head, cursor) = (
            source.subscribe(),
            source.cursor_after(self.revision()).ok()?,
        );
        Some(Follower {
            source,
            head,
            cursor,
        })
    }
}

impl Follower {
    /// The next changes; None: some are lost, so it begins anew.
    pub async fn next(&mut self) -> Option<Vec<Arc<Event>>> {
        loop {
            self.head.borrow_and_update();
            let mut events = Vec::new();
            self.source.read(self.cursor, BATCH, &mut events).ok()?;
            if !events.is_empty() {
                self.cursor += events.len() as u64;
                return Some(events);
            }
            self.head.changed().await.ok()?;
        }
    }
}
