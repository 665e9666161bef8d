//! Which pods a backup has paused, so that no probe counts against them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use nodeagent_host::fairness::KeyedSemaphore;
use parking_lot::Mutex;

/// A resumed process first works off what has queued up.
const CATCHING_UP: Duration = Duration::from_secs(1);
/// No probe that began before a pause is expected to take this long.
const REMEMBERED: Duration = Duration::from_secs(3600);

pub struct Pauses {
    /// Lets only one backup at a time interrupt a pod, keyed by sandbox.
    pub turns: KeyedSemaphore,
    /// When each pod's pause ends, keyed by `namespace/name`.
    ends: Mutex<HashMap<String, Instant>>,
}

impl Pauses {
    pub fn new() -> Pauses {
        Pauses {
            turns: KeyedSemaphore::new(1),
            ends: Mutex::default(),
        }
    }

    /// Notes that the pod is paused for so much longer.
    pub fn note(&self, pod: String, left: Duration) {
        let mut ends = self.ends.lock();
        ends.retain(|_, end| end.elapsed() < REMEMBERED);
        ends.insert(pod, Instant::now() + left + CATCHING_UP);
    }

    pub fn was_paused_since(&self, pod: &str, since: Instant) -> bool {
        self.ends.lock().get(pod).is_some_and(|end| *end > since)
    }
}
