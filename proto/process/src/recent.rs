//! A bounded account of what has lately happened, in memory alone: how often, and when last. It has
//! no task of its own.
//!
//! Entries have owners, such as pods or namespaces. An owner that floods it displaces only its own
//! entries.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// `keelson why` reports a failure for this long after it last occurred.
pub const RETENTION: Duration = Duration::from_secs(600);

/// A bounded table that counts recent events by owner and key, and forgets them after a retention
/// time.
pub struct Recent<Owner, Key, Detail> {
    max_per_owner: usize,
    max_total: usize,
    retention: Duration,
    state: Mutex<State<Owner, Key, Detail>>,
}

struct State<Owner, Key, Detail> {
    owners: HashMap<Owner, HashMap<Key, Entry<Detail>>>,
    length: usize,
    pruned: Instant,
}

/// Records how often one event has occurred, and when it last did.
#[derive(Clone)]
pub struct Entry<Detail> {
    pub count: u64,
    /// The detail of the latest occurrence.
    pub detail: Detail,
    last: Instant,
}

impl<Detail> Entry<Detail> {
    /// Returns the seconds since the latest occurrence.
    pub fn seconds_ago(&self) -> u32 {
        u32::try_from(self.last.elapsed().as_secs()).unwrap_or(u32::MAX)
    }
}

impl<Owner: Hash + Eq + Clone, Key: Hash + Eq + Clone, Detail: Clone> Recent<Owner, Key, Detail> {
    /// Creates an empty table with the given limits on the number of entries.
    pub fn new(max_per_owner: usize, max_total: usize, retention: Duration) -> Self {
        let state = State {
            owners: HashMap::new(),
            length: 0,
            pruned: Instant::now(),
        };
        Recent {
            max_per_owner,
            max_total,
            retention,
            state: Mutex::new(state),
        }
    }

    /// Counts one occurrence of `key` for `owner`, and evicts an old entry if a limit is reached. A
    /// known key costs no allocation.
    pub fn note<O, K>(&self, owner: &O, key: &K, detail: Detail)
    where
        O: Hash + Eq + ToOwned<Owned = Owner> + ?Sized,
        K: Hash + Eq + ToOwned<Owned = Key> + ?Sized,
        Owner: Borrow<O>,
        Key: Borrow<K>,
    {
        let (now, state) = (Instant::now(), &mut *self.state.lock());
        if now > state.pruned + self.retention / 10 {
            state.prune(now, self.retention);
        }
        let own = state.owners.get_mut(owner);
        let is_full = own
            .as_ref()
            .is_some_and(|own| own.len() >= self.max_per_owner);
        if let Some(entry) = own.and_then(|own| own.get_mut(key)) {
            *entry = Entry {
                count: entry.count + 1,
                detail,
                last: now,
            };
            return;
        }
        if is_full {
            state.evict(owner.to_owned());
        } else if state.length >= self.max_total
            && let Some((largest, _)) = state.owners.iter().max_by_key(|(_, own)| own.len())
        {
            state.evict(largest.clone());
        }
        state.owners.entry(owner.to_owned()).or_default().insert(
            key.to_owned(),
            Entry {
                count: 1,
                detail,
                last: now,
            },
        );
        state.length += 1;
    }

    /// Returns the unexpired entries of the wanted owners, in no particular order.
    pub fn entries(&self, is_wanted: impl Fn(&Owner) -> bool) -> Vec<(Owner, Key, Entry<Detail>)> {
        let mut state = self.state.lock();
        state.prune(Instant::now(), self.retention);
        let owners = state.owners.iter().filter(|(owner, _)| is_wanted(owner));
        owners
            .flat_map(|(owner, own)| {
                own.iter()
                    .map(|(key, entry)| (owner.clone(), key.clone(), entry.clone()))
            })
            .collect()
    }
}

impl<Owner: Hash + Eq, Key: Hash + Eq + Clone, Detail> State<Owner, Key, Detail> {
    /// Removes the entries that are older than `retention`.
    fn prune(&mut self, now: Instant, retention: Duration) {
        self.owners.retain(|_, own| {
            own.retain(|_, entry| now <= entry.last + retention);
            !own.is_empty()
        });
        (self.length, self.pruned) = (self.owners.values().map(HashMap::len).sum(), now);
    }

    /// Removes the owner's oldest entry.
    fn evict(&mut self, owner: Owner) {
        let Some(own) = self.owners.get_mut(&owner) else {
            return;
        };
        if let Some(oldest) = own
            .iter()
            .min_by_key(|(_, entry)| entry.last)
            .map(|(key, _)| key.clone())
        {
            own.remove(&oldest);
            self.length -= 1;
        }
        if own.is_empty() {
            self.owners.remove(&owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn floods_displace_their_own_entries_and_all_expire() {
        let recent = Recent::<String, u32, &str>::new(4, 10, RETENTION);
        recent.note("quiet", &7, "first");
        recent.note("quiet", &7, "second");
        for key in 0..100 {
            tokio::time::advance(Duration::from_secs(1)).await;
            ["a", "b", "c"]
                .into_iter()
                .for_each(|owner| recent.note(owner, &key, ""));
        }
        assert_eq!(recent.entries(|_| true).len(), 10);
        assert!(
            recent
                .entries(|owner| owner == "a")
                .iter()
                .all(|(_, key, _)| *key >= 96)
        );
        let quiet = recent.entries(|owner| owner == "quiet").remove(0).2;
        assert_eq!(
            (quiet.count, quiet.detail, quiet.seconds_ago()),
            (2, "second", 100)
        );
        tokio::time::advance(RETENTION + Duration::from_secs(1)).await;
        assert!(recent.entries(|_| true).is_empty() && recent.state.lock().owners.is_empty());
    }
}
