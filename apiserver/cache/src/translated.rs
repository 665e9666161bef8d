//! Entries and events in the words of another kind than the one that is stored.

use std::sync::Arc;

use apiserver_registry::{Kind, Translation};

use super::{Entry, Event, Listing, WatchItem, decode, encode};

/// The entry as the kind has it. One that cannot be read is left out, and told of.
fn entry(kind: &Kind, translation: &Translation, entry: &Entry) -> Option<Arc<Entry>> {
    let told = |error: &dyn std::fmt::Display| tracing::error!(key = entry.key(), %error, "an object is left out");
    let stored = entry.value().inspect_err(|error| told(error)).ok()?;
    let own = encode(&(translation.from_stored)(stored));
    let mut own = decode(kind, entry.key(), &own, entry.revision())
        .inspect_err(|error| told(error))
        .ok()?;
    own.json.admit_beside(&entry.json);
    Some(Arc::new(own))
}

impl Listing {
    pub fn translated(self, kind: &Arc<Kind>, translation: &Translation) -> Listing {
        let entries = self
            .entries
            .iter()
            .filter_map(|stored| entry(kind, translation, stored))
            .collect();
        Listing {
            kind: kind.clone(),
            entries,
            ..self
        }
    }
}

impl WatchItem {
    pub fn translated(self, kind: &Kind, translation: &Translation) -> Option<WatchItem> {
        let own = |stored: &Arc<Entry>| entry(kind, translation, stored);
        Some(match self {
            WatchItem::Initial(stored) => WatchItem::Initial(own(&stored)?),
            WatchItem::Change(event, change) => {
                let (current, previous) = (
                    event.current.as_ref().and_then(own),
                    event.previous.as_ref().and_then(own),
                );
                WatchItem::Change(
                    Arc::new(Event::new(event.revision, current, previous)),
                    change,
                )
            }
            told @ (WatchItem::Bookmark(_) | WatchItem::Error(_)) => told,
        })
    }
}
