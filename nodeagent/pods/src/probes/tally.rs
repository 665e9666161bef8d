//! How often each probe that runs on this node has succeeded and failed.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use nodeagent_runtime::PodIdentity;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct Results {
    pub successful: AtomicU64,
    pub failed: AtomicU64,
    pub unknown: AtomicU64,
}

#[derive(Clone, Debug)]
pub struct Probed {
    pub pod: PodIdentity,
    pub container: String,
    /// `Liveness`, `Readiness` or `Startup`.
    pub kind: &'static str,
}

/// A probe is listed for as long as its worker has its results.
#[derive(Default)]
pub struct Tally(Mutex<Vec<(Probed, Weak<Results>)>>);

impl Tally {
    pub fn add(&self, probed: Probed, results: &Arc<Results>) {
        let mut all = self.0.lock();
        all.retain(|(_, results)| results.strong_count() > 0);
        all.push((probed, Arc::downgrade(results)));
    }

    pub fn all(&self) -> Vec<(Probed, Arc<Results>)> {
        self.0
            .lock()
            .iter()
            .filter_map(|(probed, results)| Some((probed.clone(), results.upgrade()?)))
            .collect()
    }
}
