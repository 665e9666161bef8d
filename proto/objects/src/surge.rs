//! Surge on eviction: a Deployment's pod is evicted only when its replacement is Ready.
//!
//! The eviction API marks the pod with a condition and responds 429. The ReplicaSet controller
//! creates one more pod for each marked one, so `spec.replicas` stays as its owner wrote it. The
//! mark expires when nobody asks for the eviction any more.

use std::time::Duration;

use jiff::Timestamp;

/// With the value `"true"`, on a Deployment, its pod template or an Eviction.
pub const ANNOTATION: &str = "keelson.dev/surge-on-eviction";
/// The type of the pod condition. Its `lastTransitionTime` is renewed while evictions are
/// requested.
pub const CONDITION: &str = "keelson.dev/AwaitingReplacement";
pub const LIFETIME: Duration = Duration::from_secs(120);

/// How much longer a mark of this time holds. One from the far future does not hold at all.
pub fn remaining(marked: Timestamp, now: Timestamp) -> Option<Duration> {
    let age = now.duration_since(marked);
    (age.unsigned_abs() < LIFETIME).then(|| LIFETIME - Duration::try_from(age).unwrap_or_default())
}
