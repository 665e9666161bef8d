//! A bounded cache whose entries expire: what a webhook has decided, or what was costly to verify.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Holds at most twice its capacity. Entries live in two generations, and the older one is dropped
/// when the newer is full, so entries that are in use survive a flood of others.
pub struct Expiring<Key, Value> {
    capacity: usize,
    generations: Mutex<[HashMap<Key, (Instant, Value)>; 2]>,
}

impl<Key: Hash + Eq, Value: Clone> Expiring<Key, Value> {
    pub fn new(capacity: usize) -> Self {
        Expiring {
            capacity,
            generations: Mutex::default(),
        }
    }

    pub fn get(&self, key: &Key) -> Option<Value> {
        let mut generations = self.generations.lock();
        if let Some((until, value)) = generations[0].get(key) {
            return (Instant::now() < *until).then(|| value.clone());
        }
        let (key, (until, value)) = generations[1]
            .remove_entry(key)
            .filter(|(_, entry)| Instant::now() < entry.0)?;
        self.put(&mut generations, key, (until, value.clone()));
        Some(value)
    }

    pub fn insert(&self, key: Key, value: Value, time_to_live: Duration) {
        let mut generations = self.generations.lock();
        generations[1].remove(&key);
        self.put(
            &mut generations,
            key,
            (Instant::now() + time_to_live, value),
        );
    }

    fn put(
        &self,
        generations: &mut [HashMap<Key, (Instant, Value)>; 2],
        key: Key,
        entry: (Instant, Value),
    ) {
        if generations[0].len() >= self.capacity {
            generations[1] = std::mem::take(&mut generations[0]);
        }
        generations[0].insert(key, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_used_ones_outlive_a_flood() {
        let cache = Expiring::new(4);
        cache.insert(0, "used", Duration::from_secs(10));
        for key in 1..100 {
            cache.insert(key, "other", Duration::from_secs(10));
            assert_eq!(cache.get(&0), Some("used"));
        }
        assert_eq!(cache.get(&1), None);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(cache.get(&0), None);
    }
}
