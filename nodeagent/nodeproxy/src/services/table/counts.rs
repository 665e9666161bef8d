//! What several users need is there from the first to the last of them.

use std::collections::HashMap;
use std::hash::Hash;

#[derive(Debug)]
pub struct Counts<K> {
    users: HashMap<K, u32>,
    /// How many there were when [`settle`](Self::settle) was last called, of those that changed
    /// since.
    before: HashMap<K, u32>,
}

impl<K> Default for Counts<K> {
    fn default() -> Counts<K> {
        Counts {
            users: HashMap::new(),
            before: HashMap::new(),
        }
    }
}

impl<K: Clone + Eq + Hash + Ord> Counts<K> {
    pub fn add(&mut self, key: &K) {
        let users = self.users.entry(key.clone()).or_default();
        self.before.entry(key.clone()).or_insert(*users);
        *users += 1;
    }

    pub fn remove(&mut self, key: &K) {
        let Some(users) = self.users.get_mut(key) else {
            return;
        };
        self.before.entry(key.clone()).or_insert(*users);
        *users -= 1;
        if *users == 0 {
            self.users.remove(key);
        }
    }

    pub fn contains(&self, key: &K) -> bool {
        self.users.contains_key(key)
    }

    /// What is needed now and was not before; what was needed before and is not now. Both in order.
    pub fn settle(&mut self) -> (Vec<K>, Vec<K>) {
        let (mut new, mut old) = (Vec::new(), Vec::new());
        for (key, before) in std::mem::take(&mut self.before) {
            match (before > 0, self.contains(&key)) {
                (false, true) => new.push(key),
                (true, false) => old.push(key),
                _ => {}
            }
        }
        new.sort();
        old.sort();
        (new, old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_and_the_last_user_count() {
        let mut counts = Counts::default();
        counts.add(&"a");
        counts.add(&"a");
        counts.add(&"b");
        counts.remove(&"b");
        counts.remove(&"c");
        assert_eq!(counts.settle(), (vec!["a"], vec![]));
        counts.remove(&"a");
        assert_eq!(counts.settle(), (vec![], vec![]));
        counts.remove(&"a");
        counts.add(&"d");
        assert_eq!(counts.settle(), (vec!["d"], vec!["a"]));
        counts.remove(&"d");
        counts.add(&"d");
        assert_eq!(counts.settle(), (vec![], vec![]));
    }
}
