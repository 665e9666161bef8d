//! How long a volume is [`kept`] after its claim, and which claim gets it back.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::storage::volume_name;
use keelson_volumes::storage::kept;
use keelson_volumes::storage::kept::{OWNER, UNDELETED_FROM};

use crate::objects::meta;

/// The time after the controller's start in which no period ends, unless the period itself is
/// shorter. A machine may boot with a wrong clock, and a restored backup may show a volume as
/// released long ago whose claim has been undeleted since.
const AFTER_START: Duration = Duration::from_secs(3600);
/// The period of a StorageClass that names none.
const DEFAULT_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Returns for how long a new volume is kept after its claim. A generic ephemeral volume is not
/// kept, since it is meant to go with its pod.
pub fn period(claim: &PersistentVolumeClaim, class: Option<&StorageClass>) -> Duration {
    let is_ephemeral = claim
        .metadata
        .owner_references
        .iter()
        .flatten()
        .any(|it| it.kind == "Pod" && it.controller == Some(true));
    let of_claim = if is_ephemeral {
        Some(Duration::ZERO)
    } else {
        kept::period_in(&claim.metadata.annotations)
    };
    let of_class = class
        .and_then(|class| kept::period_in(&class.metadata.annotations))
        .unwrap_or(DEFAULT_PERIOD);
    of_class.min(of_claim.unwrap_or(of_class))
}

/// Returns how much longer a released volume stays. `uptime` is that of the controller.
pub fn time_left(volume: &PersistentVolume, now: Timestamp, uptime: Duration) -> Duration {
    let period = kept::period_in(&volume.metadata.annotations).unwrap_or_default();
    let released = volume
        .status
        .as_ref()
        .and_then(|status| status.last_phase_transition_time.as_ref());
    let age = released.map_or(uptime, |time| {
        now.duration_since(time.0).try_into().unwrap_or_default()
    });
    period
        .saturating_sub(age)
        .max(period.min(AFTER_START).saturating_sub(uptime))
}

/// Returns true if a claim gets a released volume back. The claim has the namespace and the name of
/// the volume's earlier claim.
pub fn goes_back_to(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    namespace: &Namespace,
) -> bool {
    let (name, undeleted_from) = (volume.metadata.name.as_deref(), |it| {
        meta::annotation(it, UNDELETED_FROM)
    });
    [volume_name(claim), undeleted_from(&claim.metadata)] == [name; 2]
        && kept::is_owner(
            meta::annotation(&volume.metadata, OWNER),
            meta::uid(&namespace.metadata),
            undeleted_from(&namespace.metadata),
        )
}

#[cfg(test)]
mod tests {
    use keelson_volumes::storage::kept::KEEP_DELETED;
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_claim_can_only_shorten_the_period_of_its_class() {
        let keeping = |period: &str| json!({"annotations": {KEEP_DELETED: period}});
        let of_pod = json!({"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1", "controller": true}]});
        for (class, claim, hours) in [
            (json!({}), json!({}), 24),
            (json!({}), keeping("1h"), 1),
            (keeping("0"), json!({}), 0),
            (keeping("2h"), json!({}), 2),
            (keeping("2h"), keeping("0"), 0),
            (keeping("2h"), keeping("9h"), 2),
            (keeping("a week"), json!({}), 24),
            (keeping("2h"), of_pod.clone(), 0),
            (json!({}), of_pod, 0),
        ] {
            let given = period(
                &object(json!({"metadata": claim})),
                Some(&object(json!({"metadata": class, "provisioner": "a"}))),
            );
            assert_eq!(given, HOUR * hours, "{class} {claim}");
        }
    }

    #[test]
    fn the_period_counts_from_the_release_and_does_not_end_right_after_a_start() {
        let released: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        for (period, age, uptime, left) in [
            ("24h", 4, 9, 20),
            ("24h", 24, 9, 0),
            ("24h", 99, 0, 1),
            ("0", 0, 0, 0),
        ] {
            let volume = json!({"metadata": {"annotations": {KEEP_DELETED: period}}, "status": {"lastPhaseTransitionTime": released.to_string()}});
            assert_eq!(
                time_left(&object(volume), released + HOUR * age, HOUR * uptime),
                HOUR * left
            );
        }
    }

    #[test]
    fn only_an_undeleted_claim_of_the_same_owner_gets_the_volume() {
        let volume = object(
            json!({"metadata": {"name": "pvc-7", "annotations": {OWNER: kept::owner("1")}}}),
        );
        let from = |earlier: &str| json!({UNDELETED_FROM: earlier});
        for (of_claim, uid, of_namespace, expected) in [
            (from("pvc-7"), "1", json!({}), true),
            (from("pvc-7"), "2", from("1"), true),
            (from("pvc-7"), "2", json!({}), false),
            (from("pvc-7"), "2", from(&kept::owner("1")), false),
            (json!({}), "1", json!({}), false),
        ] {
            let claim = object(
                json!({"metadata": {"annotations": of_claim}, "spec": {"volumeName": "pvc-7"}}),
            );
            let namespace = object(json!({"metadata": {"uid": uid, "annotations": of_namespace}}));
            assert_eq!(
                goes_back_to(&volume, &claim, &namespace),
                expected,
                "{uid} {of_namespace}"
            );
        }
    }
}
