//! An object's trace context is stored as an annotation, and cut out of what the cache holds: it
//! changes with every write, so tools that compare objects would see drift. The cluster's own
//! components get it put back.

use std::ops::Range;
use std::sync::Arc;

use apiserver_schema::locate;
use bytes::Bytes;

use super::entry::Cut;
use super::{Change, Entry, WatchItem};

const MEMBER: &str = r#""keelson.dev/traceparent":""#;
const MAP: &[u8] = br#","annotations":"#;

/// The annotation with one of its commas, or all annotations if it is the only one.
fn span(json: &[u8]) -> Option<Range<usize>> {
    let base = locate::member(json, locate::member(json, 0, "metadata")?, "annotations")?;
    let annotations = str::from_utf8(&json[base..locate::end(json, base)?]).ok()?;
    let start = annotations.find(MEMBER)?;
    let value = &annotations[start + MEMBER.len()..];
    let length = value
        .find('"')
        .filter(|length| !value[..*length].contains('\\'))?;
    let (start, end) = (base + start, base + start + MEMBER.len() + length + 1);
    match (json[start - 1], json[end]) {
        (b',', _) => Some(start - 1..end),
        (b'{', b',') => Some(start..end + 1),
        (b'{', b'}') if json[..base].ends_with(MAP) => Some(base - MAP.len()..end + 1),
        _ => None,
    }
}

/// `json` has its resourceVersion at the beginning of its metadata.
pub fn split(json: Bytes) -> (Bytes, Option<Box<Cut>>) {
    let Some(Range { start, end }) = span(&json) else {
        return (json, None);
    };
    let cut = Cut {
        at: start,
        text: String::from_utf8_lossy(&json[start..end]).into_owned(),
    };
    (
        [&json[..start], &json[end..]].concat().into(),
        Some(Box::new(cut)),
    )
}

/// An object that was just stored, as clients see it.
pub fn without_trace(json: Bytes) -> Bytes {
    split(json).0
}

impl Entry {
    /// W3C's trace context of the request that last changed what the object asks for.
    pub fn traceparent(&self) -> Option<&str> {
        self.trace
            .as_ref()?
            .text
            .split_once(MEMBER)?
            .1
            .split('"')
            .next()
    }

    /// The object with its trace context.
    pub fn traced_json(&self) -> Bytes {
        let json = self.to_json();
        let Some(cut) = &self.trace else { return json };
        [&json[..cut.at], cut.text.as_bytes(), &json[cut.at..]]
            .concat()
            .into()
    }

    /// The same as an entry, for a list whose items have been selected.
    pub fn traced(self: &Arc<Entry>) -> Arc<Entry> {
        match self.trace {
            Some(_) => Arc::new(Entry {
                key: self.key.clone(),
                json: self.traced_json().into(),
                managed_fields_at: Default::default(),
                trace: None,
                labels: Default::default(),
                fields: Default::default(),
                foreign: None,
                ..**self
            }),
            None => self.clone(),
        }
    }
}

impl WatchItem {
    /// The object with its trace context, unless it is gone.
    pub fn traced_object(&self) -> Bytes {
        let entry = match self {
            WatchItem::Initial(entry) => Some(entry),
            WatchItem::Change(event, Change::Added | Change::Modified) => event.current.as_ref(),
            _ => None,
        };
        entry
            .filter(|entry| entry.trace.is_some())
            .map_or_else(|| self.object(), |entry| entry.traced_json())
    }
}
