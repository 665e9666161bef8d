//! Runs the planners together until they have nothing left to write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keelson_client::Object;
use keelson_volumes::image::SOURCE;
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::storage::sized::PROVISIONER;
use keelson_volumes::storage::snapshots::{EVERY, GIVEN_UP, KEEP, TOGETHER};
use serde_json::json;

use super::view::{MAX_SNAPSHOTS, View};
use super::{contents, installation, schedules, snapshots};
use crate::objects::fixtures::{at, object};
use crate::volumes::fixtures::Cluster;

/// One pod uses both claims.
const CLAIMS: [&str; 2] = ["data", "log"];

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_claims(&CLAIMS);
    cluster.patch("a", json!({"kind": "Node"}));
    cluster.patch(
        "sized",
        json!(installation::missing_class(&BTreeMap::new())),
    );
    cluster
}

fn all<K: Object>(cluster: &Cluster) -> BTreeMap<String, Arc<K>> {
    let own = cluster
        .objects
        .iter()
        .filter(|(_, it)| it["kind"] == K::KIND);
    own.map(|(name, it)| (name.clone(), Arc::new(object(it.clone()))))
        .collect()
}

fn view(cluster: &Cluster) -> View {
    View {
        snapshots: all(cluster),
        contents: all(cluster),
        classes: all(cluster),
        claims: all(cluster),
        volumes: all(cluster),
        nodes: all(cluster),
        claims_by_pod: [("pod".to_owned(), CLAIMS.map(str::to_owned).into())].into(),
        now: at(cluster.second),
    }
}

/// Returns the names of the snapshots that exist afterwards.
fn settle(cluster: &mut Cluster) -> Vec<String> {
    let mut taken = BTreeSet::new();
    cluster.settle(|cluster| {
        let view = view(cluster);
        let scheduled = schedules::plan(&view, &taken);
        taken = scheduled.taken;
        snapshots::plan(&view)
            .into_iter()
            .chain(contents::plan(&view))
            .chain(scheduled.writes)
            .collect()
    });
    view(cluster).snapshots.into_keys().collect()
}

/// Does what the agent does with new contents.
fn take(cluster: &mut Cluster) -> Vec<String> {
    settle(cluster);
    for name in view(cluster).contents.keys() {
        cluster.patch(name, json!({"status": {"readyToUse": true, "restoreSize": 1 << 30, "snapshotHandle": "a/id", "creationTime": 1}}));
    }
    settle(cluster)
}

fn request(cluster: &mut Cluster, name: &str, claim: &str) {
    cluster.patch(
        name,
        json!({"kind": "VolumeSnapshot", "spec": {"source": {"persistentVolumeClaimName": claim}}}),
    );
}

fn error(cluster: &Cluster, name: &str) -> String {
    cluster.get(name)["status"]["error"]["message"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

#[test]
fn a_content_goes_by_its_policy_when_no_volume_needs_it() {
    for policy in ["Delete", "Retain"] {
        let mut cluster = cluster();
        cluster.patch("sized", json!({"deletionPolicy": policy}));
        request(&mut cluster, "s", "data");
        take(&mut cluster);
        assert_eq!(cluster.get("s")["status"]["restoreSize"], "1Gi");
        cluster.annotate("pv-log", json!({SOURCE: {"snapshot": "snapcontent-s"}}));
        cluster.delete("s");
        assert_eq!(settle(&mut cluster), ["s"]);
        cluster.annotate("pv-log", json!({SOURCE: null}));
        assert!(settle(&mut cluster).is_empty() && !cluster.get("snapcontent-s").is_null());
        cluster.delete("a");
        settle(&mut cluster);
        assert_eq!(cluster.get("snapcontent-s").is_null(), policy == "Delete");
    }
}

#[test]
fn a_snapshot_that_cannot_be_taken_says_why_unless_another_controller_does() {
    for (name, change, expected) in [
        (
            "pv-data",
            json!({"spec": {"local": {"fsType": null}}}),
            "keelson volume convert",
        ),
        ("pv-data", json!({"metadata": {"annotations": null}}), ""),
        (
            "s",
            json!({"spec": {"volumeSnapshotClassName": "gold"}}),
            "no VolumeSnapshotClass",
        ),
        (
            "s",
            json!({"metadata": {"annotations": {TOGETHER: "s,t"}}}),
            "does not exist",
        ),
        (
            "s",
            json!({"metadata": {"annotations": {TOGETHER: "t"}}}),
            "must list this snapshot",
        ),
    ] {
        let mut cluster = cluster();
        request(&mut cluster, "s", "data");
        cluster.patch(name, change);
        cluster.second = 60;
        settle(&mut cluster);
        let found = error(&cluster, "s");
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{found}"
        );
        cluster.patch(
            "s",
            json!({"status": {"error": {"message": "Failed to create snapshot content"}}}),
        );
        settle(&mut cluster);
        assert!(error(&cluster, "s").starts_with("Failed") && view(&cluster).contents.is_empty());
    }
}

#[test]
fn a_content_follows_its_volume_until_it_is_taken_and_is_never_taken_again() {
    let mut cluster = cluster();
    request(&mut cluster, "s", "data");
    settle(&mut cluster);
    for node in ["b", "c"] {
        cluster.patch("pv-data", json!({"metadata": {"labels": {NODE: node}}}));
        take(&mut cluster);
        assert_eq!(
            cluster.get("snapcontent-s")["metadata"]["labels"][NODE],
            "b"
        );
    }
    cluster.patch(
        "snapcontent-s",
        json!({"metadata": {"finalizers": [contents::UPSTREAM_FINALIZER]}}),
    );
    cluster.delete("snapcontent-s");
    settle(&mut cluster);
    assert!(error(&cluster, "s").contains("is gone"));
}

#[test]
fn a_pre_provisioned_content_binds_only_the_snapshot_that_it_names() {
    let mut cluster = cluster();
    let spec = json!({"driver": PROVISIONER, "source": {"snapshotHandle": "a/id"}, "volumeSnapshotRef": {"name": "t"}});
    cluster.patch("c", json!({"kind": "VolumeSnapshotContent", "spec": spec}));
    for name in ["s", "t"] {
        cluster.patch(name, json!({"kind": "VolumeSnapshot", "spec": {"source": {"volumeSnapshotContentName": "c"}}}));
    }
    take(&mut cluster);
    assert_eq!(cluster.get("c")["metadata"]["labels"][NODE], "a");
    assert_eq!(
        ["s", "t"].map(|name| cluster.get(name)["status"]["readyToUse"] == true),
        [false, true]
    );
}

#[test]
fn snapshots_that_arrive_together_do_not_exceed_the_limit() {
    let mut cluster = cluster();
    (0..=MAX_SNAPSHOTS).for_each(|number| request(&mut cluster, &format!("s{number}"), "data"));
    settle(&mut cluster);
    assert_eq!(view(&cluster).contents.len(), MAX_SNAPSHOTS);
}

#[test]
fn a_schedule_keeps_the_newest_ready_snapshots_whatever_the_clock_does() {
    let mut cluster = cluster();
    cluster.annotate("data", json!({EVERY: "1h", KEEP: "1"}));
    let steps: [(i64, bool, &[i64]); 6] = [
        (0, true, &[0]),
        (1, false, &[0, 1]),
        (2, false, &[0, 1]),
        (1, true, &[1]),
        (9, true, &[9]),
        (3, true, &[3]),
    ];
    for (hour, is_agent_up, expected) in steps {
        cluster.second = hour * 3600;
        let names = if is_agent_up {
            take(&mut cluster)
        } else {
            settle(&mut cluster)
        };
        assert_eq!(
            names,
            Vec::from_iter(
                expected
                    .iter()
                    .map(|hour| format!("data-19700101-0{hour}0000"))
            )
        );
    }
    for (gone, left) in [("data", 1), ("pv-data", 0)] {
        cluster.delete(gone);
        assert_eq!(settle(&mut cluster).len(), left);
    }
}

#[test]
fn the_claims_of_a_pod_are_taken_together_and_once_in_a_slot() {
    let mut cluster = cluster();
    CLAIMS
        .iter()
        .for_each(|claim| cluster.annotate(claim, json!({EVERY: "1h"})));
    let contents = Vec::from_iter(
        take(&mut cluster)
            .iter()
            .map(|name| format!("snapcontent-{name}")),
    );
    assert_eq!(
        cluster.annotation(&contents[1], TOGETHER),
        Some(contents.join(",").as_str())
    );
    cluster.annotate(&contents[0], json!({GIVEN_UP: "true"}));
    assert_eq!(settle(&mut cluster), ["log-19700101-000000"]);
}

#[test]
fn an_invalid_schedule_gets_a_warning() {
    for annotations in [
        json!({EVERY: "daily"}),
        json!({EVERY: "9s"}),
        json!({EVERY: "1h", KEEP: "0"}),
    ] {
        let mut cluster = cluster();
        cluster.annotate("data", annotations);
        assert!(settle(&mut cluster).is_empty());
        assert_eq!(cluster.events, ["InvalidSnapshotSchedule"]);
    }
}

#[test]
fn a_snapshot_on_a_deleted_node_is_not_ready_and_a_schedule_keeps_it() {
    let mut cluster = cluster();
    cluster.annotate("data", json!({EVERY: "1m"}));
    let name = take(&mut cluster).remove(0);
    cluster.delete("a");
    settle(&mut cluster);
    cluster.second += 60;
    assert!(settle(&mut cluster).contains(&name));
    assert_eq!(cluster.get(&name)["status"]["readyToUse"], false);
}
