//! Decides how an operation begins and ends. Pure. The writes must be applied in their order.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::Cached as _;
use keelson_client::local_volumes::{path_on, state_of};
use keelson_client::snapshots::VolumeSnapshot;
use keelson_volumes::Activity;
use keelson_volumes::image::{Action, OPERATION, Operation, Source};
use keelson_volumes::storage::sized::{FILE_SYSTEM, Mode, OPERATION_FAILURE, ROLL_BACK_TO};
use keelson_volumes::storage::snapshots::SCHEDULED;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::objects::meta;
use crate::objects::storage::{Notice, quantity};
use crate::volumes::origins::Origin;
use crate::volumes::writes::{Verb, Write};

pub const WAITS: &str = "VolumeOperationWaits";

/// Turns the claim's request into an operation of its volume, or rejects it. `all` are the
/// snapshots of its namespace.
pub fn begin_rollback(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    snapshot: Result<Origin, String>,
    all: &[VolumeSnapshot],
) -> Vec<Write> {
    let is_busy = volume.is_some_and(|volume| state_of(volume).image.operation.is_some());
    let Some(prefix) = id_prefix(claim).filter(|_| !is_busy) else {
        return Vec::new();
    };
    let source =
        |snapshot: &VolumeSnapshot| snapshot.spec.source.persistent_volume_claim_name.clone();
    let named = all
        .iter()
        .find(|it| it.metadata.name.as_deref() == meta::annotation(&claim.metadata, ROLL_BACK_TO));
    if let Some(other) = named
        .and_then(source)
        .filter(|other| other != meta::name(&claim.metadata))
    {
        return end_request(
            claim,
            Some(&format!("the snapshot is of another claim, {other}")),
        );
    }
    // Wait for a snapshot that a user has requested, who may count on it to keep the writes that
    // the rollback discards.
    let is_pending = |it: &&VolumeSnapshot| {
        source(it) == claim.metadata.name
            && it.status.ready_to_use != Some(true)
            && meta::label(&it.metadata, SCHEDULED).is_none()
    };
    match (
        validate_rollback(claim, volume, snapshot),
        all.iter().find(is_pending),
    ) {
        (Ok(_), Some(pending)) => {
            let message = format!(
                "The rollback waits until the snapshot {} is ready or deleted",
                meta::name(&pending.metadata)
            );
            vec![Write::warn(claim, WAITS, message)]
        }
        (Ok(action), None) => {
            let operation = Operation {
                id: format!("{prefix}{}", claim.resource_version()),
                action,
            };
            Vec::from_iter(
                volume.map(|volume| Write::annotate(volume, json!({OPERATION: operation}))),
            )
        }
        (Err(why), _) => end_request(claim, Some(&why)),
    }
}

fn validate_rollback(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    snapshot: Result<Origin, String>,
) -> Result<Action, String> {
    let image = Origin::of_claim(meta::name(&claim.metadata), volume)?;
    let Origin {
        source: Source::Snapshot(snapshot),
        node,
        ..
    } = snapshot?.fitting(image.shape)?
    else {
        return Err("the source is not a snapshot".to_owned());
    };
    volume
        .map_or(Ok(()), |it| state_of(it).may_begin(Activity::RollBack))
        .map_err(|state| format!("the volume is {state}"))?;
    if node != image.node {
        return Err(format!(
            "the snapshot is on the node {node}, and the volume on {}: move the volume back first",
            image.node
        ));
    }
    Ok(Action::RollBack { snapshot })
}

/// Returns how the ID of the rollback that the claim asks for begins. It has a hash of the
/// snapshot's name, so that a request for another snapshot does not count as fulfilled by this one.
/// A deleted claim asks for none.
fn id_prefix(claim: &PersistentVolumeClaim) -> Option<String> {
    let hash = Sha256::digest(
        meta::annotation(&claim.metadata, ROLL_BACK_TO)
            .filter(|_| claim.metadata.deletion_timestamp.is_none())?,
    );
    Some(format!(
        "{}-{:08x}-",
        claim.uid(),
        u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
    ))
}

fn end_request(claim: &PersistentVolumeClaim, failure: Option<&str>) -> Vec<Write> {
    let snapshot = meta::annotation(&claim.metadata, ROLL_BACK_TO).unwrap_or_default();
    let notice = match failure {
        None => Notice::normal(
            "RolledBack",
            format!("The volume was rolled back to the snapshot {snapshot}"),
        ),
        Some(why) => Notice::warning(
            "RollbackFailed",
            format!("The volume was not rolled back: {why}"),
        ),
    };
    vec![
        Write::annotate(
            claim,
            json!({ROLL_BACK_TO: null, OPERATION_FAILURE: failure}),
        ),
        Write::new(claim, Verb::Event(notice)),
    ]
}

/// Returns the writes that end the volume's operation, or `None` while that goes on.
pub fn end(
    volume: &PersistentVolume,
    claim: Option<&PersistentVolumeClaim>,
    node: Option<&Node>,
) -> Option<Vec<Write>> {
    let state = state_of(volume).image;
    let Some(Operation { id, action }) = &state.operation else {
        return Some(Vec::new());
    };
    let removal = Write::annotate(volume, json!({OPERATION: null}));
    let Action::Convert { class, capacity } = action else {
        let asking =
            claim.filter(|claim| id_prefix(claim).is_some_and(|prefix| id.starts_with(&prefix)));
        let Some(claim) = asking else {
            return Some(vec![removal]);
        };
        // The claim's request is removed first. If it outlived the operation, it would begin a
        // second one.
        return Some(
            end_request(claim, state.outcome()?.failure.as_deref())
                .into_iter()
                .chain([removal])
                .collect(),
        );
    };
    let event = |notice| claim.map(|claim| Write::new(claim, Verb::Event(notice)));
    if let Some(why) = &state.outcome()?.failure {
        let failure = claim.map(|claim| Write::annotate(claim, json!({OPERATION_FAILURE: why})));
        let notice = Notice::warning(
            "ConversionFailed",
            format!("The volume stays a directory: {why}"),
        );
        return Some(
            failure
                .into_iter()
                .chain([removal])
                .chain(event(notice))
                .collect(),
        );
    }
    let path = path_on(node?, meta::name(&volume.metadata), Some(Mode::Filesystem))?;
    let spec = json!({"local": {"path": path, "fsType": FILE_SYSTEM}, "storageClassName": class,
        "capacity": {"storage": quantity(*capacity)}});
    let commit = Write::patch(
        volume,
        json!({"metadata": {"annotations": {OPERATION: null}}, "spec": spec}),
    );
    let notice = Notice::normal("Converted", format!("The volume now has the class {class}"));
    Some([commit].into_iter().chain(event(notice)).collect())
}

#[cfg(test)]
mod tests {
    use keelson_volumes::image::REPORT;
    use keelson_volumes::moves;
    use keelson_volumes::storage::directories;
    use keelson_volumes::storage::sized::{Shape, is_image};

    use super::*;
    use crate::objects::fixtures::object;
    use crate::volumes::fixtures::Cluster;

    /// Returns only the first write, as if the controller crashed after each.
    fn plan(cluster: &Cluster) -> Vec<Write> {
        let (claim, volume) = (object(cluster.get("data")), object(cluster.get("pv-data")));
        let node = object(json!({"metadata": {"annotations": {directories::FOLDER: "/data"}}}));
        let source = Source::Snapshot(
            cluster
                .annotation("data", ROLL_BACK_TO)
                .unwrap_or_default()
                .to_owned(),
        );
        let origin = Origin {
            source,
            node: "a".into(),
            shape: Shape {
                mode: Mode::Filesystem,
                capacity: 1 << 30,
            },
        };
        let ending = end(&volume, Some(&claim), Some(&node)).unwrap_or_default();
        let all = Vec::from_iter(cluster.objects.get("other").cloned().map(object));
        begin_rollback(&claim, Some(&volume), Ok(origin), &all)
            .into_iter()
            .chain(ending)
            .take(1)
            .collect()
    }

    fn request(cluster: &mut Cluster, snapshot: Option<&str>) -> Option<Operation> {
        cluster.annotate("data", json!({ROLL_BACK_TO: snapshot}));
        cluster.settle(plan);
        keelson_volumes::Volume::of_value(&cluster.get("pv-data"))
            .image
            .operation
    }

    #[test]
    fn a_rollback_ends_once_with_its_outcome() {
        for failure in [None, Some("no room")] {
            let mut cluster = Cluster::with_claims(&["data"]);
            let id = request(&mut cluster, Some("s")).expect("an operation").id;
            cluster.annotate(
                "pv-data",
                json!({REPORT: {"outcome": {"id": id, "failure": failure}}}),
            );
            cluster.settle(plan);
            assert_eq!(
                [
                    cluster.annotation("data", ROLL_BACK_TO),
                    cluster.annotation("pv-data", OPERATION)
                ],
                [None; 2]
            );
            assert_eq!(cluster.annotation("data", OPERATION_FAILURE), failure);
        }
    }

    #[test]
    fn a_request_can_be_changed_and_cancelled() {
        let mut cluster = Cluster::with_claims(&["data"]);
        for snapshot in [Some("s"), Some("t"), None] {
            let expected = snapshot.map(|name| Action::RollBack {
                snapshot: name.to_owned(),
            });
            assert_eq!(
                request(&mut cluster, snapshot).map(|operation| operation.action),
                expected
            );
        }
    }

    #[test]
    fn a_rollback_waits_for_pending_snapshots_and_ends_with_its_claim() {
        let mut cluster = Cluster::with_claims(&["data"]);
        for (name, change, is_begun) in [
            (
                "other",
                json!({"spec": {"source": {"persistentVolumeClaimName": "data"}}}),
                false,
            ),
            ("other", json!({"status": {"readyToUse": true}}), true),
            (
                "data",
                json!({"metadata": {"finalizers": ["a"], "deletionTimestamp": "2026-01-01T00:00:00Z"}}),
                false,
            ),
        ] {
            cluster.patch(name, change);
            assert_eq!(request(&mut cluster, Some("s")).is_some(), is_begun);
        }
    }

    #[test]
    fn the_snapshot_of_another_claim_is_rejected() {
        let mut cluster = Cluster::with_claims(&["data"]);
        cluster.patch(
            "other",
            json!({"spec": {"source": {"persistentVolumeClaimName": "log"}}}),
        );
        assert_eq!(request(&mut cluster, Some("other")), None);
        assert_eq!(
            cluster.annotation("data", OPERATION_FAILURE),
            Some("the snapshot is of another claim, log")
        );
    }

    #[test]
    fn a_rollback_that_cannot_happen_is_rejected() {
        for (change, expected) in [
            (
                json!({"metadata": {"labels": {directories::NODE: "b"}}}),
                "move the volume back",
            ),
            (
                json!({"metadata": {"annotations": {moves::REQUEST: "b"}}}),
                "moving to another node",
            ),
            (json!({"spec": {"volumeMode": "Block"}}), "volumeMode"),
            (
                json!({"spec": {"local": {"fsType": null}}}),
                "keelson volume convert",
            ),
        ] {
            let mut cluster = Cluster::with_claims(&["data"]);
            cluster.patch("pv-data", change);
            assert_eq!(request(&mut cluster, Some("s")), None);
            assert!(
                cluster
                    .annotation("data", OPERATION_FAILURE)
                    .is_some_and(|why| why.contains(expected)),
                "{expected}"
            );
        }
    }

    #[test]
    fn a_conversion_is_committed_only_after_its_own_outcome() {
        let mut cluster = Cluster::with_claims(&["data"]);
        cluster.patch("pv-data", json!({"spec": {"local": {"fsType": null}}}));
        let operation = Operation {
            id: "1".into(),
            action: Action::Convert {
                class: "sized".into(),
                capacity: 2 << 30,
            },
        };
        for (id, is_committed) in [("0", false), ("1", true)] {
            cluster.annotate(
                "pv-data",
                json!({OPERATION: operation, REPORT: {"outcome": {"id": id}}}),
            );
            cluster.settle(plan);
            assert_eq!(is_image(&cluster.get("pv-data")), is_committed);
        }
        assert_eq!(cluster.get("pv-data")["spec"]["capacity"]["storage"], "2Gi");
    }
}
