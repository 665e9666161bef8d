//! Which kinds the cache holds, and which of them an object in the store is of.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_registry::Kind;

use super::kind_cache::KindCache;

/// The kinds of a moment. One resource may be there several times: in each version, and for a while
/// in its old form and its new.
#[derive(Default)]
pub(super) struct Kinds {
    /// Ordered by the kinds' numbers.
    all: Vec<Arc<KindCache>>,
    /// The kinds' numbers, in one contiguous array: a search through `all` would miss the CPU's
    /// cache twice at each step.
    numbers: Vec<usize>,
    /// From the beginning of a key to indexes in `all`.
    by_prefix: HashMap<String, Vec<usize>>,
}

impl Kinds {
    pub fn new(mut all: Vec<Arc<KindCache>>) -> Kinds {
        all.sort_by_key(|kind_cache| kind_cache.kind.index);
        let mut by_prefix: HashMap<String, Vec<usize>> = HashMap::new();
        for (index, kind_cache) in all.iter().enumerate() {
            by_prefix
                .entry(kind_cache.kind.storage_prefix.to_string())
                .or_default()
                .push(index);
        }
        Kinds {
            numbers: all.iter().map(|kind_cache| kind_cache.kind.index).collect(),
            all,
            by_prefix,
        }
    }

    pub fn all(&self) -> &[Arc<KindCache>] {
        &self.all
    }

    pub fn of(&self, kind: &Kind) -> Option<&Arc<KindCache>> {
        Some(&self.all[self.numbers.binary_search(&kind.index).ok()?])
    }

    /// Where an object belongs, as indexes of [`all`](Self::all), and its key below their prefix.
    pub fn find<'k>(&self, key: &'k str) -> (&[usize], &'k str) {
        // Prefixes have two to four parts ("/registry/services/specs/"); the first that is known
        // decides.
        let slashes = key
            .char_indices()
            .filter(|(_, character)| *character == '/')
            .skip(2)
            .take(3);
        for (slash, _) in slashes {
            if let Some(indexes) = self.by_prefix.get(&key[..=slash]) {
                return (indexes, &key[slash + 1..]);
            }
        }
        (&[], key)
    }

    /// The same for a kind's own prefix.
    pub fn beside(&self, kind: &Kind) -> &[usize] {
        self.by_prefix
            .get(&*kind.storage_prefix)
            .map_or(&[], Vec::as_slice)
    }
}
