//! When a device's taint evicts a pod, and what a DeviceTaintRule's status says about that. No I/O.
//! Texts are upstream's.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::resource::v1::{
    Device, DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice,
};
use keelson_client::device_taints::tolerates;

pub const NO_EXECUTE: &str = "NoExecute";
/// A rule with this effect only reports what it would evict.
pub const NO_EFFECT: &str = "None";

pub fn allocated_devices(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let devices = claim
        .status
        .as_ref()
        .and_then(|status| status.allocation.as_ref()?.devices.as_ref());
    devices
        .and_then(|devices| devices.results.as_deref())
        .unwrap_or_default()
}

/// Returns the devices in the newest generation of one pool's slices, each with its slice.
pub fn published_devices(
    pool: &[Arc<ResourceSlice>],
) -> impl Iterator<Item = (&ResourceSlice, &Device)> {
    let newest = pool.iter().map(|slice| slice.spec.pool.generation).max();
    let current = pool
        .iter()
        .filter(move |slice| Some(slice.spec.pool.generation) == newest);
    current.flat_map(|slice| {
        slice
            .spec
            .devices
            .iter()
            .flatten()
            .map(move |device| (slice.as_ref(), device))
    })
}

/// Returns when the taint evicts the pods that use the device, or `None` if it never does.
/// `created` stands in for `timeAdded`, which API servers of earlier releases did not fill in.
pub fn eviction_time(
    device: &DeviceRequestAllocationResult,
    taint: &DeviceTaint,
    created: Timestamp,
) -> Option<Timestamp> {
    if taint.effect != NO_EXECUTE {
        return None;
    }
    let matching = device
        .tolerations
        .iter()
        .flatten()
        .filter(|toleration| tolerates(toleration, taint));
    let periods: Vec<i64> = matching
        .map(|toleration| toleration.toleration_seconds)
        .collect::<Option<_>>()?;
    let tolerated = SignedDuration::from_secs(periods.into_iter().min().unwrap_or(0).max(0));
    taint
        .time_added
        .as_ref()
        .map_or(created, |time| time.0)
        .checked_add(tolerated)
        .ok()
}

/// What a rule concerns.
#[derive(Default)]
pub struct Progress {
    pub published_devices: usize,
    pub allocated_devices: usize,
    /// The pods that the rule has yet to evict, or would evict if its effect were NoExecute.
    pub pods: usize,
    pub namespaces: usize,
    pub evicted: usize,
}

impl Progress {
    /// Returns the status, the reason and the message of the condition EvictionInProgress.
    pub fn condition(&self, effect: &str) -> (&'static str, &'static str, String) {
        let counted = |count: usize, one: &str, many: &str| {
            format!("{count} {}", if count == 1 { one } else { many })
        };
        let namespaces = counted(self.namespaces, "namespace", "different namespaces");
        let (status, reason, mut message) = match effect {
            NO_EXECUTE if self.pods > 0 => {
                let pods = counted(self.pods, "pod needs", "pods need");
                (
                    "True",
                    "PodsPendingEviction",
                    format!("{pods} to be evicted in {namespaces}."),
                )
            }
            NO_EXECUTE if self.evicted > 0 => ("False", "Completed", String::new()),
            NO_EXECUTE => ("False", "NotStarted", String::new()),
            NO_EFFECT => {
                let message = format!(
                    "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. \
                     This information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
                    counted(
                        self.published_devices,
                        "published device",
                        "published devices"
                    ),
                    counted(
                        self.allocated_devices,
                        "allocated device",
                        "allocated devices"
                    ),
                    counted(self.pods, "pod", "pods"),
                );
                ("False", "NoEffect", message)
            }
            _ => (
                "False",
                "OtherEffect",
                "Eviction only happens for the NoExecute effect.".to_owned(),
            ),
        };
        if self.evicted > 0 {
            message += &format!(
                " {} evicted since starting the controller.",
                counted(self.evicted, "pod", "pods")
            );
        }
        (status, reason, message.trim_start().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn the_shortest_toleration_counts_unless_one_has_no_end() {
        let lasting = |seconds: i64| json!({"key": "hot", "operator": "Exists", "tolerationSeconds": seconds});
        for (effect, tolerations, expected) in [
            (NO_EXECUTE, json!([]), Some(100)),
            ("NoSchedule", json!([]), None),
            (NO_EFFECT, json!([]), None),
            (NO_EXECUTE, json!([lasting(30), lasting(20)]), Some(120)),
            (NO_EXECUTE, json!([lasting(-5)]), Some(100)),
            (NO_EXECUTE, json!([lasting(i64::MAX)]), None),
            (
                NO_EXECUTE,
                json!([lasting(30), {"operator": "Exists"}]),
                None,
            ),
            (
                NO_EXECUTE,
                json!([{"key": "hot", "value": "very"}]),
                Some(100),
            ),
            (
                NO_EXECUTE,
                json!([{"operator": "Exists", "effect": "NoSchedule"}]),
                Some(100),
            ),
        ] {
            let taint = object(
                json!({"key": "hot", "effect": effect, "timeAdded": "1970-01-01T00:01:40Z"}),
            );
            let time = eviction_time(
                &object(json!({"tolerations": tolerations})),
                &taint,
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(
                time.map(Timestamp::as_second),
                expected,
                "{effect} {tolerations}"
            );
        }
    }

    #[test]
    fn slices_of_an_older_generation_do_not_count() {
        let pool = [(1, "old"), (2, "new")].map(|(generation, name)| {
            Arc::new(object(
                json!({"spec": {"pool": {"generation": generation}, "devices": [{"name": name}]}}),
            ))
        });
        assert_eq!(
            published_devices(&pool)
                .map(|(_, device)| &device.name)
                .collect::<Vec<_>>(),
            ["new"]
        );
    }

    #[test]
    fn the_condition_tells_how_far_the_eviction_is() {
        for (pods, evicted, expected) in [
            (0, 0, ("False", "NotStarted", "")),
            (
                2,
                0,
                (
                    "True",
                    "PodsPendingEviction",
                    "2 pods need to be evicted in 1 namespace.",
                ),
            ),
            (
                0,
                1,
                (
                    "False",
                    "Completed",
                    "1 pod evicted since starting the controller.",
                ),
            ),
        ] {
            let progress = Progress {
                pods,
                evicted,
                namespaces: 1,
                ..Progress::default()
            };
            let (status, reason, message) = progress.condition(NO_EXECUTE);
            assert_eq!((status, reason, message.as_str()), expected);
        }
    }
}
