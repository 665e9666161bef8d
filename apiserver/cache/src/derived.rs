//! What is worked out of all objects of a kind, once for each state of them.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::Snapshot;

pub struct Derived<T>(ArcSwapOption<(Arc<Snapshot>, Arc<T>)>);

impl<T> Default for Derived<T> {
    fn default() -> Self {
        Derived(ArcSwapOption::empty())
    }
}

impl<T> Derived<T> {
    /// What `make` made of this very snapshot, if it was the last.
    pub fn of(&self, snapshot: &Arc<Snapshot>, make: impl FnOnce(&Snapshot) -> T) -> Arc<T> {
        if let Some(present) = &*self.0.load()
            && Arc::ptr_eq(&present.0, snapshot)
        {
            return present.1.clone();
        }
        let made = Arc::new(make(snapshot));
        self.0
            .store(Some(Arc::new((snapshot.clone(), made.clone()))));
        made
    }
}
