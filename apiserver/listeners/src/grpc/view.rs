//! Views of a watch, which leave out what an informer does not read.
//!
//! A view only saves work, and a client must also accept whole events. It gets those from a server
//! that does not know its view, and for the kinds of extension API servers.

use apiserver_cache::{Change, Entry, WatchItem};
use apiserver_registry::Kind;
use apiserver_schema::locate;
use bytes::Bytes;

/// The key of the gRPC metadata in which a client names its view.
pub(super) const HEADER: &str = "keelson-watch-view";

/// Any change in these groups may change which kinds are served, so the garbage collector runs
/// discovery again.
const DEFINING_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];

#[derive(Clone, Copy)]
pub(super) enum View {
    Whole,
    NoManagedFields,
    /// For the garbage collector: only metadata, and no updates of objects that have no owners and
    /// are not being deleted. The collector never writes to those, so it does not need their
    /// resourceVersion.
    Ownership,
}

impl View {
    pub(super) fn from_header(name: Option<&str>) -> View {
        match name {
            Some("no-managed-fields") => View::NoManagedFields,
            Some("ownership") => View::Ownership,
            _ => View::Whole,
        }
    }

    /// Returns the event's object, or `None` if the view leaves the event out.
    pub(super) fn object(self, kind: &Kind, item: &WatchItem) -> Option<Bytes> {
        match (self, item) {
            (View::Whole, _) | (_, WatchItem::Bookmark(_) | WatchItem::Error(_)) => {
                Some(item.traced_object())
            }
            (View::NoManagedFields, _) => Some(item.without_managed_fields()),
            (View::Ownership, _) => ownership(kind, item),
        }
    }
}

fn ownership(kind: &Kind, item: &WatchItem) -> Option<Bytes> {
    let object = item.without_managed_fields();
    if let WatchItem::Change(event, Change::Modified) = item
        && !DEFINING_GROUPS.contains(&&*kind.group)
        && let Some(uid) = uid_if_independent(&object)
        && let Some(previous) = event.previous.as_deref().map(Entry::without_managed_fields)
        && uid_if_independent(&previous) == Some(uid)
    {
        return None;
    }
    let Some(metadata) = member(&object, "metadata") else {
        return Some(object);
    };
    Some(
        [kind.opening.as_bytes(), br#""metadata":"#, metadata, b"}"]
            .concat()
            .into(),
    )
}

/// Returns the UID of an object that has no owners and is not being deleted.
fn uid_if_independent(object: &[u8]) -> Option<&[u8]> {
    let metadata = &object[locate::member(object, 0, "metadata")?..];
    let has = |name| locate::member(metadata, 0, name).is_some();
    if has("ownerReferences") || has("deletionTimestamp") {
        None
    } else {
        member(metadata, "uid")
    }
}

fn member<'a>(object: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let start = locate::member(object, 0, name)?;
    object.get(start..locate::end(object, start)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use apiserver_cache::{Event, decode};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_garbage_collector_gets_every_update_that_it_may_act_on() {
        let is_sent = |group: &'static str, before: &Value, after: &Value| {
            let kind = Kind::new(group, "v1", "Thing", "things");
            let entry = |metadata: &Value| {
                let stored = json!({"metadata": metadata}).to_string();
                Some(Arc::new(
                    decode(&kind, "a", stored.as_bytes(), 1).expect("an entry"),
                ))
            };
            let update = WatchItem::Change(
                Arc::new(Event::new(2, entry(after), entry(before))),
                Change::Modified,
            );
            View::Ownership.object(&kind, &update).is_some()
        };
        let plain = json!({"uid": "u"});
        let owned = json!({"uid": "u", "ownerReferences": [{"uid": "o"}]});
        let deleting = json!({"uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let table = [
            (&plain, &plain, false),
            (&plain, &json!({"uid": "another"}), true),
            (&plain, &owned, true),
            (&owned, &owned, true),
            (&owned, &plain, true),
            (&plain, &deleting, true),
            (&deleting, &deleting, true),
        ];
        for (before, after, expected) in table {
            assert_eq!(
                is_sent("example.com", before, after),
                expected,
                "{before} to {after}"
            );
        }
        assert!(is_sent("apiextensions.k8s.io", &plain, &plain));
    }
}
