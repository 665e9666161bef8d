//! One committed change of one object, encoded at most once for each way to show it.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;

use super::Entry;

/// How a watcher sees a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Added,
    Modified,
    Deleted,
}

impl Change {
    pub fn name(self) -> &'static str {
        match self {
            Change::Added => "ADDED",
            Change::Modified => "MODIFIED",
            Change::Deleted => "DELETED",
        }
    }
}

#[derive(Debug)]
pub struct Event {
    pub revision: i64,
    /// None: deleted.
    pub current: Option<Arc<Entry>>,
    /// None: created.
    pub previous: Option<Arc<Entry>>,
    /// The last state under the revision of the change.
    deleted: OnceLock<Bytes>,
    chunks: [OnceLock<Bytes>; 3],
    views: Mutex<Vec<View>>,
    /// The change of a pod as other nodes than its own see it.
    pub(super) reduced: OnceLock<Arc<Event>>,
}

#[derive(Debug)]
struct View {
    key: (Change, u8),
    made_at: i64,
    bytes: Bytes,
}

impl Event {
    pub fn new(revision: i64, current: Option<Arc<Entry>>, previous: Option<Arc<Entry>>) -> Event {
        Event {
            revision,
            current,
            previous,
            deleted: OnceLock::new(),
            chunks: Default::default(),
            views: Mutex::default(),
            reduced: OnceLock::new(),
        }
    }

    /// What to show to a watcher whose selection holds for the previous and the current state as said.
    pub fn seen_by(&self, matches: impl Fn(&Entry) -> bool) -> Option<Change> {
        let before = self.previous.as_deref().is_some_and(&matches);
        let now = self.current.as_deref().is_some_and(&matches);
        match (before, now) {
            (false, true) => Some(Change::Added),
            (true, true) => Some(Change::Modified),
            (true, false) => Some(Change::Deleted),
            (false, false) => None,
        }
    }

    /// The object in JSON as `change` shows it.
    pub fn object(&self, change: Change) -> Bytes {
        match (change, &self.current, &self.previous) {
            (Change::Added | Change::Modified, Some(current), _) => current.to_json(),
            (_, _, Some(previous)) => self.deleted.get_or_init(|| previous.json_at(self.revision)).clone(),
            // Only a delete of something that was never seen has neither, and the feed makes no such event.
            _ => Bytes::from_static(b"{}"),
        }
    }

    /// A line of a JSON watch stream.
    pub fn frame(&self, change: Change) -> Bytes {
        let chunk = self.chunk(change);
        let start = chunk.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        chunk.slice(start..chunk.len() - CHUNK_END.len())
    }

    /// The same as a chunk of an HTTP/1.1 message (RFC 9112, section 7.1).
    pub fn chunk(&self, change: Change) -> Bytes {
        self.chunks[change as usize].get_or_init(|| chunk(&frame(change.name(), &self.object(change)))).clone()
    }

    /// The change in another form than plain JSON, made by the first watcher that wants it. `form` numbers the forms; one that
    /// tells ages is made again when `now` is another.
    pub fn view(&self, change: Change, form: u8, now: i64, make: impl FnOnce() -> Bytes) -> Bytes {
        let (key, mut views) = ((change, form), self.views.lock());
        if let Some(view) = views.iter().find(|view| view.key == key && view.made_at == now) {
            return view.bytes.clone();
        }
        let bytes = make();
        views.retain(|view| view.key != key);
        views.push(View { key, made_at: now, bytes: bytes.clone() });
        bytes
    }

    /// What the ring accounts for this event: what nothing else keeps alive.
    pub(super) fn cost(&self) -> usize {
        128 + self.previous.as_ref().map_or(0, |previous| previous.bytes())
    }
}

const CHUNK_END: &[u8] = b"\r\n";

/// A chunk of an HTTP/1.1 message with this in it, which must not be empty: that would end the message.
pub fn chunk(data: &[u8]) -> Bytes {
    let size = format!("{:X}\r\n", data.len());
    let mut chunk = BytesMut::with_capacity(size.len() + data.len() + CHUNK_END.len());
    chunk.put_slice(size.as_bytes());
    chunk.put_slice(data);
    chunk.put_slice(CHUNK_END);
    chunk.freeze()
}

/// One line of a JSON watch stream.
pub fn frame(kind: &str, object: &[u8]) -> Bytes {
    let mut line = BytesMut::with_capacity(object.len() + kind.len() + 24);
    line.put_slice(b"{\"type\":\"");
    line.put_slice(kind.as_bytes());
    line.put_slice(b"\",\"object\":");
    line.put_slice(object);
    line.put_slice(b"}\n");
    line.freeze()
}
