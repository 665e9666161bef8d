//! What an agent may write about storage: how far a claim's expansion has come, and that a volume's
//! directory is there, is gone, must make room, or how far its move has come. It also reports on
//! its images, their snapshots, its NFS servers and its standby copies, and may hand a volume over
//! to its standby.

use apiserver_validation::fields::{Fields, same};
use apiserver_validation::meta::unchanged;
use keelson_objects::meta;
use keelson_volumes::storage::kept::KEEP_DELETED;
use keelson_volumes::storage::snapshots::{GIVEN_UP, SCHEDULED};
use keelson_volumes::storage::{directories, snapshots};
use keelson_volumes::{image, moves, outdated, sharing};
use serde_json::{Value, json};

const REPORTS: [&str; 4] = [
    moves::REPORT,
    image::REPORT,
    outdated::REMEMBERED,
    sharing::SERVER,
];
const OF_EXPANSION: [&str; 4] = [
    "allocatedResourceStatuses",
    "allocatedResources",
    "capacity",
    "conditions",
];

/// All but finalizers and status.
fn is_unchanged(object: &Value, old: &Value) -> bool {
    same(object.sub("spec"), old.sub("spec"))
        && unchanged(object, old, "labels")
        && unchanged(object, old, "annotations")
        && meta::owner_references(object) == meta::owner_references(old)
}

pub(super) fn check_claim(claim: &Value, old: &Value, node: &str) -> Result<(), String> {
    let mut status = [claim, old]
        .into_iter()
        .filter_map(|claim| claim.map("status"))
        .flatten();
    let may_differ = |field: &str| {
        OF_EXPANSION.contains(&field)
            || same(claim.at(&["status", field]), old.at(&["status", field]))
    };
    if is_unchanged(claim, old)
        && meta::finalizers(claim).eq(meta::finalizers(old))
        && status.all(|(field, _)| may_differ(field))
    {
        return Ok(());
    }
    Err(format!(
        "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
    ))
}

pub(super) fn check_volume(volume: &Value, old: &Value, node: &str) -> Result<(), String> {
    let (finalizer, annotation) = (directories::FINALIZER, directories::CREATE);
    let only_reports = |key: &str| {
        let report = meta::annotation(volume, key);
        report != meta::annotation(old, key) && only_annotates(volume, old, key, report)
    };
    if meta::label(old, directories::NODE).is_some_and(|primary| primary != node) {
        let report = keelson_volumes::standby::REPORT;
        let is_standby = meta::label(old, keelson_volumes::standby::NODE) == Some(node);
        if is_standby && only_annotates(volume, old, report, meta::annotation(volume, report)) {
            return Ok(());
        }
        return Err(format!(
            "node {node:?} can only set {report:?} of another node's volume, and only as its standby"
        ));
    }
    let is_released = old.sub("status").text("phase") == "Released";
    // It never replaces or withdraws what somebody else has asked for.
    let hands_over = match meta::annotation(old, moves::REQUEST) {
        None => only_annotates(volume, old, moves::REQUEST, Some(moves::TO_STANDBY)),
        Some(request) => {
            request == moves::TO_STANDBY && only_annotates(volume, old, moves::REQUEST, None)
        }
    };
    if only_finalizes(volume, old, finalizer)
        || only_annotates(volume, old, annotation, Some("false"))
        || (is_on(old, node) && (hands_over || REPORTS.into_iter().any(only_reports)))
        || (is_released && only_annotates(volume, old, KEEP_DELETED, Some("0")))
    {
        return Ok(());
    }
    Err(format!(
        "node {node:?} can only remove the finalizer {finalizer:?} of a deleted volume, set {annotation:?} to false, set \
         one of {REPORTS:?}, ask for a move to the standby, or set {KEEP_DELETED:?} of a released volume to 0"
    ))
}

pub(super) fn check_snapshot_content(
    content: &Value,
    old: &Value,
    subresource: &str,
    node: &str,
) -> Result<(), String> {
    let is_allowed = if subresource == "status" {
        is_unchanged(content, old) && meta::finalizers(content).eq(meta::finalizers(old))
    } else {
        only_finalizes(content, old, snapshots::FINALIZER)
            || (meta::label(old, SCHEDULED) == Some("true")
                && only_annotates(content, old, GIVEN_UP, Some("true")))
    };
    if is_allowed && is_on(old, node) {
        return Ok(());
    }
    Err(format!(
        "node {node:?} can only write the status of its own contents, remove the finalizer {:?} of a deleted one, or set \
         {GIVEN_UP:?} of a scheduled one to true",
        snapshots::FINALIZER
    ))
}

/// Authorization goes by a cache, in which an object that has just moved may still be this node's.
fn is_on(object: &Value, node: &str) -> bool {
    meta::label(object, directories::NODE) == Some(node)
}

fn only_finalizes(object: &Value, old: &Value, finalizer: &str) -> bool {
    meta::deletion_timestamp(old).is_some()
        && is_unchanged(object, old)
        && meta::finalizers(object)
            .eq(meta::finalizers(old).filter(|present| *present != finalizer))
        && same(object.sub("status"), old.sub("status"))
}

fn only_annotates(volume: &Value, old: &Value, key: &str, value: Option<&str>) -> bool {
    let mut annotated = old.clone();
    keelson_objects::value::merge_patch(
        &mut annotated,
        &json!({"metadata": {"annotations": {key: value}}}),
    );
    is_unchanged(volume, &annotated)
        && meta::finalizers(volume).eq(meta::finalizers(old))
        && same(volume.sub("status"), old.sub("status"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patched(object: &Value, patch: &Value) -> Value {
        let mut object = object.clone();
        keelson_objects::value::merge_patch(&mut object, patch);
        object
    }

    #[test]
    fn a_standby_only_reports_and_no_other_node_does_that_for_it() {
        let old = json!({"metadata": {"labels": {directories::NODE: "a", keelson_volumes::standby::NODE: "b"}}});
        let allows = |node, metadata| {
            check_volume(&patched(&old, &json!({"metadata": metadata})), &old, node).is_ok()
        };
        for key in keelson_volumes::standby::ANNOTATIONS {
            let allowed =
                ["a", "b", "c"].map(|node| allows(node, json!({"annotations": {key: "{}"}})));
            assert_eq!(
                allowed,
                [false, key == keelson_volumes::standby::REPORT, false],
                "{key}"
            );
        }
        for key in [
            directories::CREATE,
            moves::REPORT,
            image::REPORT,
            outdated::REMEMBERED,
        ] {
            assert!(
                !allows("b", json!({"annotations": {key: "false"}})),
                "{key}"
            );
        }
        assert!(!allows("b", json!({"labels": {directories::NODE: "b"}})));
    }

    #[test]
    fn a_primary_asks_for_no_other_move_than_to_its_standby() {
        let plain = json!({"metadata": {"labels": {directories::NODE: "a", keelson_volumes::standby::NODE: "b"}}});
        let with = |request| {
            patched(
                &plain,
                &json!({"metadata": {"annotations": {moves::REQUEST: request}}}),
            )
        };
        let (own, other) = (Some(moves::TO_STANDBY), Some("c"));
        for (before, after, is_allowed) in [
            (None, own, true),
            (own, None, true),
            (None, other, false),
            (other, own, false),
            (other, None, false),
        ] {
            let allowed =
                ["a", "b"].map(|node| check_volume(&with(after), &with(before), node).is_ok());
            assert_eq!(allowed, [is_allowed, false], "{before:?} {after:?}");
        }
    }

    #[test]
    fn an_agent_reports_on_its_own_images_and_servers_and_asks_for_nothing() {
        let old = json!({"metadata": {"labels": {directories::NODE: "a"}}});
        for key in image::ANNOTATIONS
            .into_iter()
            .chain([sharing::CLIENTS, sharing::SERVER])
        {
            let volume = patched(&old, &json!({"metadata": {"annotations": {key: "{}"}}}));
            assert_eq!(
                check_volume(&volume, &old, "a").is_ok(),
                [image::REPORT, sharing::SERVER].contains(&key),
                "{key}"
            );
            assert!(check_volume(&volume, &old, "b").is_err(), "{key}");
        }
    }

    #[test]
    fn an_agent_reports_on_its_own_snapshots_and_gives_up_only_scheduled_ones() {
        let plain = json!({"metadata": {"labels": {directories::NODE: "a"}, "finalizers": [snapshots::FINALIZER, "x"]}});
        let deleted = patched(
            &plain,
            &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        );
        let scheduled = patched(
            &plain,
            &json!({"metadata": {"labels": {SCHEDULED: "true"}}}),
        );
        for (old, subresource, patch, is_allowed) in [
            (
                &plain,
                "status",
                json!({"status": {"readyToUse": true}}),
                true,
            ),
            (
                &plain,
                "status",
                json!({"metadata": {"labels": {SCHEDULED: "true"}}}),
                false,
            ),
            (
                &plain,
                "",
                json!({"spec": {"deletionPolicy": "Delete"}}),
                false,
            ),
            (
                &plain,
                "",
                json!({"metadata": {"finalizers": ["x"]}}),
                false,
            ),
            (
                &deleted,
                "",
                json!({"metadata": {"finalizers": ["x"]}}),
                true,
            ),
            (&deleted, "", json!({"metadata": {"finalizers": []}}), false),
            (
                &plain,
                "",
                json!({"metadata": {"annotations": {GIVEN_UP: "true"}}}),
                false,
            ),
            (
                &scheduled,
                "",
                json!({"metadata": {"annotations": {GIVEN_UP: "true"}}}),
                true,
            ),
        ] {
            let allows = |node| {
                check_snapshot_content(&patched(old, &patch), old, subresource, node).is_ok()
            };
            assert_eq!([allows("a"), allows("b")], [is_allowed, false], "{patch}");
        }
    }

    #[test]
    fn an_agent_lets_go_of_deleted_volumes_and_changes_nothing_else() {
        let volume = |finalizers: Value, size: &str| json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": finalizers}, "spec": {"capacity": {"storage": size}}});
        let old = volume(json!([directories::FINALIZER, "x"]), "1Gi");
        assert!(check_volume(&volume(json!(["x"]), "1Gi"), &old, "a").is_ok());
        assert!(check_volume(&volume(json!([]), "1Gi"), &old, "a").is_err());
        assert!(check_volume(&volume(json!(["x"]), "2Gi"), &old, "a").is_err());
        let mut living = old.clone();
        living["metadata"]["deletionTimestamp"] = Value::Null;
        assert!(check_volume(&volume(json!(["x"]), "1Gi"), &living, "a").is_err());
        for (annotations, is_allowed) in [
            (json!({directories::CREATE: "false"}), true),
            (json!({directories::CREATE: "true"}), false),
            (json!({KEEP_DELETED: "0"}), false),
            (json!({directories::CREATE: "false", "other": "x"}), false),
        ] {
            let mut annotated = living.clone();
            annotated["metadata"]["annotations"] = annotations;
            assert_eq!(
                check_volume(&annotated, &living, "a").is_ok(),
                is_allowed,
                "{annotated}"
            );
        }
    }
}
