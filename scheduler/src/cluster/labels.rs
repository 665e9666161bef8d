//! One copy of each set of labels: the pods of a workload have the same, and the smallest map takes
//! 640 bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

pub(super) type Labels = BTreeMap<String, String>;

/// So few sets are not worth a sweep.
const FEW: usize = 1024;

struct Pool {
    known: BTreeSet<Arc<Labels>>,
    /// How many were in use at the last sweep.
    survivors: usize,
}

impl Pool {
    const fn new() -> Pool {
        Pool {
            known: BTreeSet::new(),
            survivors: 0,
        }
    }

    fn share(&mut self, labels: Labels) -> Arc<Labels> {
        if let Some(known) = self.known.get(&labels) {
            return known.clone();
        }
        if self.known.len() >= FEW.max(2 * self.survivors) {
            self.known.retain(|known| Arc::strong_count(known) > 1);
            self.survivors = self.known.len();
        }
        let labels = Arc::new(labels);
        self.known.insert(labels.clone());
        labels
    }
}

pub(super) fn share(labels: Labels) -> Arc<Labels> {
    static POOL: Mutex<Pool> = Mutex::new(Pool::new());
    POOL.lock().share(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_in_use_stay_shared_and_the_others_go() {
        let labels = |number: usize| Labels::from([("app".to_owned(), number.to_string())]);
        let mut pool = Pool::new();
        let held = pool.share(labels(0));
        for number in 1..10 * FEW {
            assert_eq!(*pool.share(labels(number)), labels(number));
        }
        assert!(Arc::ptr_eq(&held, &pool.share(labels(0))));
        assert!(pool.known.len() <= FEW, "{}", pool.known.len());
    }
}
