use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::decide::decide;
use crate::testing::{asking, cluster, labelled_pod, place, pod};

fn labelled(name: &str, app: &str) -> Arc<PodInfo> {
    labelled_pod(name, json!({"app": app}), json!({}))
}

fn affine(kind: &str, app: &str) -> Value {
    json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": app}}}]}}})
}

fn spread(app: &str) -> Value {
    json!({"topologySpreadConstraints": [{"topologyKey": "kubernetes.io/hostname", "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": app}}}]})
}

/// Why the pod fits nowhere now.
fn failed(cluster: &mut ClusterState, pod: &PodInfo) -> BTreeSet<Plugin> {
    cluster.take_pod_changes();
    decide(cluster, pod, 0, |_| 0)
        .expect_err("it fits nowhere")
        .plugins()
}

/// Whether what happened to pods since, with something freed on these nodes, wakes the pod.
fn wakes(
    cluster: &mut ClusterState,
    pod: &PodInfo,
    failed: &BTreeSet<Plugin>,
    freed: Option<String>,
) -> bool {
    let changes = Changes {
        nodes: freed.into_iter().collect(),
        pods: cluster.take_pod_changes(),
        ..Changes::default()
    };
    changes.may_help(cluster, pod, failed)
}

#[test]
fn pods_that_come_wake_only_those_that_look_for_them() {
    let mut cluster = cluster(&["a"]);
    place(&mut cluster, &labelled("web", "web"), "a");
    let near = labelled_pod("near", json!({"app": "x"}), affine("podAffinity", "db"));
    let apart = labelled_pod(
        "apart",
        json!({"app": "x"}),
        affine("podAntiAffinity", "web"),
    );
    let why = [failed(&mut cluster, &near), failed(&mut cluster, &apart)];
    let woken = |cluster: &mut ClusterState, coming: Arc<PodInfo>| {
        cluster.assume(coming, "a");
        let pods = cluster.take_pod_changes();
        let changes = Changes {
            pods,
            ..Changes::default()
        };
        [
            changes.may_help(cluster, &near, &why[0]),
            changes.may_help(cluster, &apart, &why[1]),
        ]
    };
    assert_eq!(
        woken(&mut cluster, labelled("other", "other")),
        [false, false]
    );
    assert_eq!(woken(&mut cluster, labelled("web2", "web")), [false, false]);
    assert_eq!(woken(&mut cluster, labelled("db", "db")), [true, false]);
}

#[test]
fn a_binding_of_a_pod_that_counted_already_wakes_nobody() {
    let mut cluster = cluster(&["a"]);
    let db = labelled("db", "db");
    cluster.assume(db.clone(), "a");
    assert_eq!(cluster.take_pod_changes().len(), 1);
    place(&mut cluster, &db, "a");
    assert!(cluster.take_pod_changes().is_empty());
    place(&mut cluster, &labelled("db", "web"), "a");
    assert_eq!(cluster.take_pod_changes().len(), 1, "its labels changed");
}

#[test]
fn pods_that_go_wake_only_those_that_they_were_in_the_way_of() {
    let mut cluster = cluster(&["a"]);
    place(&mut cluster, &labelled("other", "other"), "a");
    place(&mut cluster, &labelled("web", "web"), "a");
    place(
        &mut cluster,
        &labelled_pod("shy", json!({}), affine("podAntiAffinity", "loud")),
        "a",
    );
    let apart = labelled_pod(
        "apart",
        json!({"app": "x"}),
        affine("podAntiAffinity", "web"),
    );
    let loud = labelled("loud", "loud");
    for (pod, in_the_way) in [(apart, "web"), (loud, "shy")] {
        let why = failed(&mut cluster, &pod);
        for name in ["other", in_the_way] {
            let leaving = cluster
                .node("a")
                .and_then(|node| node.pods.values().find(|pod| &*pod.key.name == name));
            let leaving = leaving.expect("a pod").clone();
            let freed = cluster.remove_pod(&leaving.key);
            assert_eq!(
                wakes(&mut cluster, &pod, &why, freed),
                name == in_the_way,
                "{name} goes from {}",
                pod.key
            );
            place(&mut cluster, &leaving, "a");
        }
    }
}

#[test]
fn a_pod_without_others_of_its_kind_may_be_the_first() {
    let mut cluster = cluster(&["a", "b"]);
    place(&mut cluster, &asking("big", "4"), "a");
    let sibling = labelled_pod("w1", json!({"app": "web"}), json!({}));
    place(&mut cluster, &sibling, "a");
    let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}],
        "affinity": affine("podAffinity", "web")["affinity"]});
    let web = labelled_pod("w2", json!({"app": "web"}), spec);
    let why = failed(&mut cluster, &web);
    cluster.remove_pod(&sibling.key);
    assert!(wakes(&mut cluster, &web, &why, None));
    assert!(decide(&cluster, &web, 0, |_| 0).is_ok());
}

#[test]
fn a_spread_looks_at_its_own_pods_wherever_they_come_or_go() {
    let mut cluster = cluster(&["a", "b"]);
    place(&mut cluster, &asking("big", "4"), "b");
    place(&mut cluster, &labelled("w1", "web"), "a");
    let mut spec = spread("web");
    spec["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
    let web = labelled_pod("w2", json!({"app": "web"}), spec);
    let why = failed(&mut cluster, &web);
    let unrelated = labelled("other", "other");
    place(&mut cluster, &unrelated, "b");
    assert!(!wakes(&mut cluster, &web, &why, None));
    place(&mut cluster, &labelled("w3", "web"), "b");
    assert!(
        wakes(&mut cluster, &web, &why, None),
        "the fewest became more"
    );
    let why = BTreeSet::from([Plugin::PodTopologySpread]);
    cluster.remove_pod(&labelled("w1", "web").key);
    assert!(wakes(&mut cluster, &web, &why, None));
    let freed = cluster.remove_pod(&unrelated.key);
    assert!(
        !wakes(&mut cluster, &web, &why, freed),
        "room does not help where room was not lacking"
    );
}

#[test]
fn room_wakes_those_that_lacked_it() {
    let mut cluster = cluster(&["a"]);
    let (big, small) = (asking("big", "3"), asking("small", "500m"));
    place(&mut cluster, &big, "a");
    place(&mut cluster, &small, "a");
    let waiting = asking("waiting", "2");
    let why = failed(&mut cluster, &waiting);
    let freed = cluster.remove_pod(&small.key);
    assert!(!wakes(&mut cluster, &waiting, &why, freed));
    let freed = cluster.remove_pod(&big.key);
    assert!(wakes(&mut cluster, &waiting, &why, freed));
}

#[test]
fn room_that_was_kept_for_a_pod_is_free_when_it_is_gone() {
    let mut cluster = cluster(&["a", "b"]);
    place(&mut cluster, &asking("big", "4"), "b");
    let urgent = pod(
        "urgent",
        json!({"priority": 10, "containers": [{"name": "c", "resources": {"requests": {"cpu": "3"}}}]}),
    );
    cluster.nominate(urgent.clone(), "a");
    let waiting = asking("waiting", "2");
    let why = failed(&mut cluster, &waiting);
    let freed = cluster.remove_pod(&urgent.key);
    assert!(wakes(&mut cluster, &waiting, &why, freed));
}

#[test]
fn without_nodes_a_new_one_helps() {
    let mut cluster = ClusterState::default();
    let waiting = pod("waiting", json!({}));
    let why = failed(&mut cluster, &waiting);
    cluster.set_node(crate::testing::node("a", "4", json!({}), json!({})));
    assert!(wakes(&mut cluster, &waiting, &why, Some("a".to_owned())));
}
