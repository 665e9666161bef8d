//! One committed change of one object, whose watchers share each way to show it.
//!
//! The encodings of a small object stay with the event. Those of a large one last only while some
//! watcher is sending them, because the ring would otherwise hold a further copy of every large
//! object that was created.

use std::sync::{Arc, OnceLock, Weak};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;

use super::Entry;
use super::memory::LARGE_BYTES;

/// The number of plain JSON among the forms of [`Event::view`].
const PLAIN_FORM: u8 = u8::MAX;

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
    bytes: Weak<Bytes>,
    /// This keeps a small view alive.
    _kept: Option<Arc<Bytes>>,
}

/// One watcher's hold on the bytes of a view.
struct Shared(Arc<Bytes>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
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

    /// What to show to a watcher whose selection holds for the previous and the current state as
    /// said.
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
            (_, _, Some(previous)) if self.is_large() => previous.json_at(self.revision),
            (_, _, Some(previous)) => self
                .deleted
                .get_or_init(|| previous.json_at(self.revision))
                .clone(),
            // Only a delete of something that was never seen has neither, and the feed makes no
            // such event.
            _ => Bytes::from_static(b"{}"),
        }
    }

    /// A line of a JSON watch stream.
    pub fn frame(&self, change: Change) -> Bytes {
        let chunk = self.chunk(change);
        let start = chunk
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        chunk.slice(start..chunk.len() - CHUNK_END.len())
    }

    /// The same as a chunk of an HTTP/1.1 message (RFC 9112, section 7.1).
    pub fn chunk(&self, change: Change) -> Bytes {
        let make = || chunk(&frame(change.name(), &self.object(change)));
        if self.is_large() {
            return self.view(change, PLAIN_FORM, 0, make);
        }
        self.chunks[change as usize].get_or_init(make).clone()
    }

    fn is_large(&self) -> bool {
        self.current
            .iter()
            .chain(&self.previous)
            .any(|entry| entry.json_length() >= LARGE_BYTES)
    }

    /// The change in another form than plain JSON, made by the first watcher that wants it. `form`
    /// numbers the forms; one that tells ages is made again when `now` is another.
    pub fn view(&self, change: Change, form: u8, now: i64, make: impl FnOnce() -> Bytes) -> Bytes {
        let (key, mut views) = ((change, form), self.views.lock());
        let known = views
            .iter()
            .find(|view| view.key == key && view.made_at == now);
        let bytes = known
            .and_then(|view| view.bytes.upgrade())
            .unwrap_or_else(|| {
                let bytes = Arc::new(make());
                let _kept = (bytes.len() < LARGE_BYTES).then(|| bytes.clone());
                views.retain(|view| view.key != key);
                views.push(View {
                    key,
                    made_at: now,
                    bytes: Arc::downgrade(&bytes),
                    _kept,
                });
                bytes
            });
        if bytes.len() < LARGE_BYTES {
            Bytes::clone(&bytes)
        } else {
            Bytes::from_owner(Shared(bytes))
        }
    }

    /// What the ring accounts for this event: what nothing else keeps alive.
    pub fn cost(&self) -> usize {
        128 + self
            .previous
            .as_ref()
            .map_or(0, |previous| previous.bytes())
    }
}

const CHUNK_END: &[u8] = b"\r\n";

/// A chunk of an HTTP/1.1 message with this in it, which must not be empty: that would end the
/// message.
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

#[cfg(test)]
mod tests {
    use apiserver_registry::Kind;

    use super::*;
    use crate::decode;

    #[test]
    fn the_frame_of_a_large_object_is_shared_while_it_is_sent_and_no_longer() {
        let stored = format!(
            r#"{{"metadata":{{}},"data":{{"a":"{}"}}}}"#,
            "x".repeat(LARGE_BYTES)
        );
        let entry = decode(
            &Kind::new("", "v1", "ConfigMap", "configmaps"),
            "a/b",
            stored.as_bytes(),
            1,
        )
        .unwrap();
        let event = Event::new(1, Some(Arc::new(entry)), None);
        let frames = [event.frame(Change::Added), event.frame(Change::Added)];
        assert_eq!(frames[0].as_ptr(), frames[1].as_ptr());
        drop(frames);
        assert_eq!(event.views.lock()[0].bytes.strong_count(), 0);
        assert_eq!(
            event.frame(Change::Added),
            frame("ADDED", &event.object(Change::Added))
        );
    }
}
