//! All objects of a kind as of one revision.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::Entry;
use super::entry::Slot;
use super::undecryptable::Undecryptable;

/// Immutable, and cheap to keep: snapshots share what did not change between them.
#[derive(Clone, Default)]
pub struct Snapshot {
    pub(super) slots: OrdSet<Slot>,
    /// The objects that cannot be decrypted, under the same keys as in `slots`, which holds their
    /// last known state, if any.
    pub(crate) undecryptable: OrdMap<String, Undecryptable>,
    /// The revision of the last change in it. It holds all changes of its kind up to here and none
    /// after.
    pub revision: i64,
    /// The sums of [`Entry::json_length`] and [`Entry::index_bytes`] over `slots`.
    pub(super) json_bytes: usize,
    pub(super) index_bytes: usize,
}

impl Snapshot {
    pub fn get(&self, key: &str) -> Option<Arc<Entry>> {
        self.slots.get(key).map(|slot| slot.0.clone())
    }

    /// Adds an entry, and returns the one that it replaces.
    pub fn insert(&mut self, entry: Arc<Entry>) -> Option<Arc<Entry>> {
        self.json_bytes += entry.json_length();
        self.index_bytes += entry.index_bytes();
        self.slots
            .insert(Slot(entry))
            .map(|replaced| self.subtract(replaced))
    }

    pub fn remove(&mut self, key: &str) -> Option<Arc<Entry>> {
        self.slots.remove(key).map(|removed| self.subtract(removed))
    }

    fn subtract(&mut self, Slot(entry): Slot) -> Arc<Entry> {
        self.json_bytes -= entry.json_length();
        self.index_bytes -= entry.index_bytes();
        entry
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.undecryptable.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.slots.iter().map(|slot| &slot.0)
    }

    pub fn in_namespace<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        self.range(namespace, None)
    }

    /// The entries of a namespace (all for the empty one) from the key `start` on.
    pub fn range<'a>(
        &'a self,
        namespace: &str,
        start: Option<&str>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let prefix = if namespace.is_empty() {
            String::new()
        } else {
            format!("{namespace}/")
        };
        let from = match start {
            Some(start) if start > prefix.as_str() => start.to_owned(),
            _ => prefix.clone(),
        };
        // '0' is the character after '/'.
        let to = if namespace.is_empty() {
            Bound::Unbounded
        } else {
            Bound::Excluded(format!("{namespace}0"))
        };
        let bounds: (Bound<&str>, Bound<&str>) =
            (Bound::Included(&from), to.as_ref().map(String::as_str));
        let empty = matches!(bounds, (Bound::Included(from), Bound::Excluded(to)) if from >= to);
        let range = (!empty).then(|| self.slots.range::<_, str>(bounds));
        range.into_iter().flatten().map(|slot| &slot.0)
    }
}
