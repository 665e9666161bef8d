//! Watch events without `metadata.managedFields`, which no informer of the cluster's own components
//! reads.
//!
//! An entry remembers where the member is, so its JSON is searched once for all watchers and no
//! second copy is kept.

use std::ops::Range;

use apiserver_schema::locate;
use bytes::Bytes;

use super::{Change, Entry, WatchItem};

/// A comma always precedes the member, because cached metadata begins with the resourceVersion.
const MEMBER: &[u8] = br#","managedFields":"#;

/// Returns the position of the member with its comma.
fn find(json: &[u8]) -> Option<Range<u32>> {
    let value = locate::member(json, locate::member(json, 0, "metadata")?, "managedFields")?;
    let start = json.get(..value)?.strip_suffix(MEMBER)?.len();
    Some(start.try_into().ok()?..locate::end(json, value)?.try_into().ok()?)
}

impl Entry {
    /// Returns the JSON without managedFields, and with `text` in place of `replaced`, which lies
    /// outside of them.
    fn edit_without_managed_fields(&self, replaced: Range<usize>, text: &[u8]) -> Bytes {
        let json = self.to_json();
        let found = self
            .managed_fields_at
            .get_or_init(|| find(&json).unwrap_or_default());
        let (start, end) = (found.start as usize, found.end as usize);
        let parts = if replaced.end <= start {
            [
                &json[..replaced.start],
                text,
                &json[replaced.end..start],
                &json[end..],
            ]
        } else {
            [
                &json[..start],
                &json[end..replaced.start],
                text,
                &json[replaced.end..],
            ]
        };
        parts.concat().into()
    }

    /// Returns [`traced_json`](Self::traced_json) without managedFields.
    pub fn without_managed_fields(&self) -> Bytes {
        let (at, trace) = self
            .trace
            .as_ref()
            .map_or((0, ""), |cut| (cut.at, cut.text.as_str()));
        self.edit_without_managed_fields(at..at, trace.as_bytes())
    }
}

impl WatchItem {
    /// Returns [`traced_object`](Self::traced_object) without managedFields.
    pub fn without_managed_fields(&self) -> Bytes {
        let object = match self {
            WatchItem::Initial(entry) => Some(entry.without_managed_fields()),
            WatchItem::Change(event, Change::Deleted) => event.previous.as_ref().map(|last| {
                let version = last.version_at.0 as usize..last.version_at.1 as usize;
                last.edit_without_managed_fields(version, event.revision.to_string().as_bytes())
            }),
            WatchItem::Change(event, _) => {
                event.current.as_deref().map(Entry::without_managed_fields)
            }
            WatchItem::Bookmark(_) | WatchItem::Error(_) => None,
        };
        object.unwrap_or_else(|| self.object())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use apiserver_registry::Kind;
    use keelson_objects::meta::TRACEPARENT;
    use serde_json::{Value, json};

    use super::super::{Event, decode};
    use super::*;

    #[test]
    fn only_the_objects_own_managed_fields_are_left_out() {
        let mut kind = Kind::new("example.com", "v1", "Thing", "things");
        kind.traced = true;
        let managers = json!([{"manager": "a\"]}", "fieldsV1": {"f:spec": {}}}]);
        let table = [
            json!({}),
            json!({"annotations": {TRACEPARENT: "t"}}),
            json!({"managedFields": managers}),
            json!({"annotations": {TRACEPARENT: "t"}, "managedFields": managers, "name": "a"}),
            json!({"managedFields": managers, "annotations": {TRACEPARENT: "t"}}),
            json!({"annotations": {"a": "b", "managedFields": "c", TRACEPARENT: "t"}, "managedFields": managers}),
        ];
        let parse = |json: Bytes| serde_json::from_slice::<Value>(&json).expect("JSON");
        for metadata in table {
            let object = json!({"spec": {"metadata": {"name": "b", "managedFields": managers}}, "metadata": metadata});
            let entry = Arc::new(
                decode(&kind, "ns/a", object.to_string().as_bytes(), 9).expect("an entry"),
            );
            let event = Arc::new(Event::new(100, Some(entry.clone()), Some(entry.clone())));
            let changes = [Change::Modified, Change::Deleted]
                .map(|change| WatchItem::Change(event.clone(), change));
            for item in changes.into_iter().chain([WatchItem::Initial(entry)]) {
                let mut expected = parse(item.traced_object());
                expected["metadata"]
                    .as_object_mut()
                    .expect("metadata")
                    .shift_remove("managedFields");
                assert_eq!(
                    parse(item.without_managed_fields()),
                    expected,
                    "{}",
                    item.kind()
                );
            }
        }
    }
}
