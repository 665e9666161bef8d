use keelson_volumes::storage::{PROVISIONED_BY, SELECTED_NODE, directories, sized};
use keelson_volumes::{image, moves};
use serde_json::{Value, json};

use super::*;
use crate::testing::{cluster, node, pod};

fn claim(cluster: &mut ClusterState, name: &str, more: Value) {
    let mut claim = json!({
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "late", "resources": {"requests": {"storage": "1Gi"}}},
    });
    keelson_objects::value::merge_patch(&mut claim, &more);
    let key = ObjectKey::new("default", name);
    cluster.storage.set_claim(
        &key,
        Some(Arc::new(serde_json::from_value(claim).expect("a claim"))),
    );
}

fn volume(cluster: &mut ClusterState, name: &str, host: &str, more: Value) {
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]});
    let mut volume = json!({
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "late", "capacity": {"storage": "1Gi"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
        "status": {"phase": "Available"},
    });
    keelson_objects::value::merge_patch(&mut volume, &more);
    cluster.storage.set_volume(
        name,
        Some(Arc::new(serde_json::from_value(volume).expect("a volume"))),
    );
}

fn class(cluster: &mut ClusterState, name: &str, provisioner: &str, mode: &str, topologies: Value) {
    let class = json!({"metadata": {}, "provisioner": provisioner, "volumeBindingMode": mode, "allowedTopologies": topologies});
    cluster.storage.set_class(
        name,
        Some(Arc::new(serde_json::from_value(class).expect("a class"))),
    );
}

fn using(claims: &[&str]) -> Arc<PodInfo> {
    let volumes: Vec<Value> = claims
        .iter()
        .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
        .collect();
    pod("p", json!({"volumes": volumes}))
}

/// What is done on the node, or why it does not do.
fn verdict(cluster: &ClusterState, pod: &PodInfo, node: &str) -> String {
    let prepared = match prepare(cluster, pod) {
        Ok(prepared) => prepared,
        Err(rejection) => return rejection.reasons.join(", "),
    };
    match evaluate(&prepared, cluster, cluster.node(node).expect("a node")) {
        Err(why) => why.into_owned(),
        Ok(plan) => {
            let bound = plan
                .bindings
                .iter()
                .map(|(_, volume)| volume.metadata.name.clone().unwrap_or_default());
            let made = plan
                .provisions
                .iter()
                .map(|claim| format!("new {}", claim.key().name));
            bound.chain(made).collect::<Vec<_>>().join(", ")
        }
    }
}

const BOUND: &str = "pv.kubernetes.io/bind-completed";

#[test]
fn claims_are_found_before_nodes_are_looked_at() {
    let mut cluster = cluster(&["a"]);
    class(&mut cluster, "early", "p", "Immediate", Value::Null);
    claim(
        &mut cluster,
        "early",
        json!({"spec": {"storageClassName": "early"}}),
    );
    claim(
        &mut cluster,
        "lost",
        json!({"spec": {"volumeName": "v"}, "status": {"phase": "Lost"}}),
    );
    let says = |name: &str| verdict(&cluster, &using(&[name]), "a");
    assert_eq!(says("none"), "persistentvolumeclaim \"none\" not found");
    assert_eq!(
        says("early"),
        "pod has unbound immediate PersistentVolumeClaims"
    );
    assert_eq!(
        says("lost"),
        "persistentvolumeclaim \"lost\" bound to non-existent persistentvolume \"v\""
    );
    let scratch = pod(
        "p",
        json!({"volumes": [{"name": "scratch", "ephemeral": {}}]}),
    );
    assert!(
        verdict(&cluster, &scratch, "a")
            .ends_with("create the persistentvolumeclaim \"p-scratch\"")
    );
}

#[test]
fn a_new_claim_for_many_nodes_prefers_a_node_with_nfs_to_an_emptier_one() {
    let mut cluster = cluster(&["plain"]);
    cluster.set_node(node(
        "nfs",
        "1",
        json!({keelson_volumes::sharing::CAPABLE: "true"}),
        json!({}),
    ));
    class(
        &mut cluster,
        "late",
        directories::PROVISIONER,
        "WaitForFirstConsumer",
        Value::Null,
    );
    claim(&mut cluster, "once", json!({}));
    claim(
        &mut cluster,
        "many",
        json!({"spec": {"accessModes": ["ReadWriteMany"]}}),
    );
    for (claim, expected) in [("once", "plain"), ("many", "nfs")] {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "900m"}}}]);
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
        let pod = pod("p", json!({"containers": containers, "volumes": volumes}));
        assert_eq!(
            crate::decide::decide(&cluster, &pod, 0, |_| 0)
                .ok()
                .as_deref(),
            Some(expected)
        );
    }
}

#[test]
fn a_bound_volume_decides_where() {
    let mut cluster = cluster(&["a", "b"]);
    let bound = |volume: &str| json!({"metadata": {"annotations": {BOUND: "yes"}}, "spec": {"volumeName": volume}});
    volume(
        &mut cluster,
        "v",
        "a",
        json!({"status": {"phase": "Bound"}}),
    );
    volume(
        &mut cluster,
        "z",
        "c",
        json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "x__y"}}}),
    );
    claim(&mut cluster, "data", bound("v"));
    claim(&mut cluster, "zoned", bound("z"));
    claim(&mut cluster, "gone", bound("w"));
    assert_eq!(verdict(&cluster, &using(&["data"]), "a"), "");
    assert_eq!(
        verdict(&cluster, &using(&["data"]), "b"),
        NODE_AFFINITY_CONFLICT
    );
    assert_eq!(verdict(&cluster, &using(&["gone"]), "a"), VOLUME_MISSING);
    for (zone, expected) in [("y", ""), ("w", ZONE_CONFLICT)] {
        cluster.set_node(node(
            "c",
            "4",
            json!({"topology.kubernetes.io/zone": zone}),
            json!({}),
        ));
        assert_eq!(verdict(&cluster, &using(&["zoned"]), "c"), expected);
    }
}

#[test]
fn volumes_are_chosen_or_made() {
    let mut cluster = cluster(&["a", "b"]);
    let only_a =
        json!([{"matchLabelExpressions": [{"key": "kubernetes.io/hostname", "values": ["a"]}]}]);
    class(
        &mut cluster,
        "late",
        "kubernetes.io/no-provisioner",
        "WaitForFirstConsumer",
        Value::Null,
    );
    class(&mut cluster, "made", "p", "WaitForFirstConsumer", only_a);
    volume(&mut cluster, "small", "a", json!({}));
    volume(
        &mut cluster,
        "large",
        "a",
        json!({"spec": {"capacity": {"storage": "5Gi"}}}),
    );
    claim(&mut cluster, "one", json!({}));
    claim(&mut cluster, "two", json!({}));
    claim(
        &mut cluster,
        "new",
        json!({"spec": {"storageClassName": "made"}}),
    );
    assert_eq!(
        verdict(&cluster, &using(&["one", "two"]), "a"),
        "small, large"
    );
    assert_eq!(verdict(&cluster, &using(&["one"]), "b"), NO_VOLUME);
    assert_eq!(verdict(&cluster, &using(&["new"]), "a"), "new new");
    assert_eq!(verdict(&cluster, &using(&["new"]), "b"), NO_VOLUME);

    let key = |name| ObjectKey::new("default", name);
    cluster.storage.promise("small", &key("two"));
    assert_eq!(
        verdict(&cluster, &using(&["one"]), "a"),
        "large",
        "what is promised is not free"
    );
    cluster.storage.settle(&key("two"));
    assert_eq!(verdict(&cluster, &using(&["one"]), "a"), "small");
    cluster.storage.place(&key("new"), "b");
    assert_eq!(
        verdict(&cluster, &using(&["new"]), "a"),
        NO_VOLUME,
        "its volume is being made elsewhere"
    );
}

/// The length of the image for a claim of 1Gi.
const IMAGE: u64 = 1124 << 20;
const CONVERSION: &str =
    r#"{"id":"1","action":{"convert":{"class":"late","capacity":1073741824}}}"#;

/// The node `a` has room for one image, `b` for two, `c` lacks XFS, and `old` says nothing.
fn sized_cluster() -> ClusterState {
    let mut cluster = cluster(&["old"]);
    class(
        &mut cluster,
        "late",
        sized::PROVISIONER,
        "WaitForFirstConsumer",
        Value::Null,
    );
    for (name, room) in [
        ("a", Room::Bytes(IMAGE)),
        ("b", Room::Bytes(2 * IMAGE)),
        ("c", Room::Unusable("no XFS".into())),
    ] {
        let mut node = node(name, "4", json!({}), json!({}));
        Arc::make_mut(&mut node).metadata.annotations =
            Some([(sized::ROOM.to_owned(), json!(room).to_string())].into());
        cluster.set_node(node);
    }
    cluster
}

/// Sets the image volume `v` on the node `a`, for the claim with the UID 1.
fn image(cluster: &mut ClusterState, more: Value) {
    let mut image = json!({
        "metadata": {"labels": {directories::NODE: "a"}, "annotations": {PROVISIONED_BY: directories::PROVISIONER}},
        "spec": {"local": {"path": "/", "fsType": "xfs"}, "claimRef": {"uid": "1"}},
        "status": {"phase": "Bound"},
    });
    keelson_objects::value::merge_patch(&mut image, &more);
    volume(cluster, "v", "a", image);
}

#[test]
fn a_sized_claim_needs_room_and_the_node_of_its_source() {
    let mut cluster = sized_cluster();
    let copy = json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "one"}});
    claim(&mut cluster, "one", json!({}));
    claim(&mut cluster, "early", json!({"spec": copy}));
    claim(
        &mut cluster,
        "copy",
        json!({"spec": copy, "metadata": {"annotations": {SOURCE_NODE: "a"}}}),
    );
    for (claims, node, expected) in [
        (&["one"][..], "a", "new one"),
        (&["one", "one"], "a", "new one"),
        (&["one", "copy"], "a", NOT_ENOUGH_STORAGE),
        (&["one"], "c", "no XFS"),
        (&["one"], "old", NO_SIZED_VOLUMES),
        (&["early"], "a", "waiting for the data source"),
        (&["copy"], "a", "new copy"),
        (&["copy"], "b", SOURCE_CONFLICT),
    ] {
        let found = verdict(&cluster, &using(claims), node);
        assert!(found.contains(expected), "{claims:?} on {node}: {found}");
    }
    let key = ObjectKey::new("default", "one");
    cluster.storage.place(&key, "a");
    assert_eq!(verdict(&cluster, &using(&["one"]), "a"), "new one");
    assert_eq!(
        verdict(&cluster, &using(&["copy"]), "a"),
        NOT_ENOUGH_STORAGE
    );
    cluster.storage.settle(&key);
    assert!(cluster.storage.has_freed_room);
    assert_eq!(verdict(&cluster, &using(&["copy"]), "a"), "new copy");
}

#[test]
fn a_claim_counts_once_in_whichever_order_the_watches_deliver() {
    let key = ObjectKey::new("default", "one");
    let selected = json!({"uid": "1", "annotations": {SELECTED_NODE: "a"}});
    for order in [
        "assume select create bind settle",
        "assume select bind settle create",
        "assume create bind settle",
    ] {
        let mut cluster = sized_cluster();
        claim(&mut cluster, "one", json!({"metadata": {"uid": "1"}}));
        for step in order.split(' ') {
            match step {
                "assume" => cluster.storage.place(&key, "a"),
                "select" => claim(&mut cluster, "one", json!({"metadata": selected})),
                "create" => image(&mut cluster, json!({})),
                "bind" => claim(
                    &mut cluster,
                    "one",
                    json!({"metadata": selected, "spec": {"volumeName": "v"}}),
                ),
                _ => cluster.storage.settle(&key),
            }
            assert_eq!(
                cluster.storage.booked_bytes("a"),
                IMAGE,
                "after {step} of {order}"
            );
        }
        assert!(!cluster.storage.has_freed_room);
    }
}

#[test]
fn a_volume_takes_the_room_that_it_is_about_to_need() {
    let mut cluster = sized_cluster();
    let released = |policy: &str| json!({"spec": {"persistentVolumeReclaimPolicy": policy}, "status": {"phase": "Released"}});
    let directory = json!({"local": {"fsType": null}});
    for (change, expected) in [
        (
            json!({"metadata": {"annotations": {image::GROW_TO: "2147483648"}}}),
            [2152 << 20, 0],
        ),
        (
            json!({"metadata": {"annotations": {moves::MOVE: r#"{"id":"1","to":"b"}"#}}}),
            [IMAGE, IMAGE],
        ),
        (released("Retain"), [IMAGE, 0]),
        (released("Delete"), [0, 0]),
        (json!({"spec": directory}), [0, 0]),
        (
            json!({"spec": directory, "metadata": {"annotations": {image::OPERATION: CONVERSION}}}),
            [IMAGE, 0],
        ),
    ] {
        image(&mut cluster, change.clone());
        assert_eq!(
            ["a", "b"].map(|node| cluster.storage.booked_bytes(node)),
            expected,
            "{change}"
        );
    }
}

#[test]
fn an_operation_holds_pods_back() {
    let mut cluster = sized_cluster();
    image(
        &mut cluster,
        json!({"metadata": {"annotations": {image::OPERATION: CONVERSION}}}),
    );
    claim(
        &mut cluster,
        "one",
        json!({"metadata": {"annotations": {BOUND: "yes"}}, "spec": {"volumeName": "v"}}),
    );
    assert!(verdict(&cluster, &using(&["one"]), "a").ends_with("is being converted"));
}
