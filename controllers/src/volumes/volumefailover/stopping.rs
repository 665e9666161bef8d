//! Decides how a pod is deleted whose node has lost its copy of a volume. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The grace period of the first deletion. With 0, a pod would leave the API before it has ended.
const GRACE_SECONDS: i64 = 1;
/// The time within which a working agent confirms a pod's end. All of it counts as lost writes.
const CONFIRMATION_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);

/// Returns the grace period of the deletion that is due, if one is.
///
/// A disk that has failed may also have had the files of containerd and the agent, which then never
/// confirms anything. So a pod that `cannot_write` to any of its claims is deleted by force in the
/// end.
pub fn grace_period(pod: &ObjectMeta, cannot_write: bool, now: Timestamp) -> Option<i64> {
    match (pod.deletion_grace_period_seconds, &pod.deletion_timestamp) {
        (Some(0), _) => None,
        (Some(GRACE_SECONDS), Some(end)) => {
            (cannot_write && now.duration_since(end.0) >= CONFIRMATION_TIMEOUT).then_some(0)
        }
        _ => Some(GRACE_SECONDS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::meta;

    #[test]
    fn only_a_pod_that_cannot_write_is_given_up() {
        let now = Timestamp::from_second(1000).expect("a time");
        for (grace, age, cannot_write, expected) in [
            (None, 0, true, Some(1)),
            (Some(30), 60, true, Some(1)),
            (Some(1), 5, true, None),
            (Some(1), 10, true, Some(0)),
            (Some(1), 600, false, None),
            (Some(0), 600, true, None),
        ] {
            let deletion_timestamp =
                grace.map(|_| meta::time(now - SignedDuration::from_secs(age)));
            let pod = ObjectMeta {
                deletion_grace_period_seconds: grace,
                deletion_timestamp,
                ..ObjectMeta::default()
            };
            assert_eq!(
                grace_period(&pod, cannot_write, now),
                expected,
                "{grace:?}, {age} s ago, {cannot_write}"
            );
        }
    }
}
