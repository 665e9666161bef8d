mod extended_resources;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;
use crate::cluster::Write;
use crate::decide::decide;
use crate::testing::{self, object, pod};

/// The nodes a and b, and the class `gpu`.
fn cluster() -> ClusterState {
    let mut cluster = testing::cluster(&["a", "b"]);
    let spec = json!({
        "selectors": [{"cel": {"expression": "device.driver == 'gpu.io'"}}],
        "config": [{"opaque": {"driver": "gpu.io", "parameters": {"from": "class"}}}],
    });
    cluster.devices.classes.insert(
        "gpu".into(),
        serde_json::from_value(object("gpu", json!({}), spec)).expect("a class"),
    );
    cluster
}

/// A slice that is a pool of its own on the node of its name, but for what `spec` says.
fn publish(cluster: &mut ClusterState, name: &str, spec: Value) {
    let mut whole = json!({"driver": "gpu.io", "nodeName": name, "pool": {"name": name, "generation": 1, "resourceSliceCount": 1}});
    whole
        .as_object_mut()
        .expect("an object")
        .extend(spec.as_object().expect("an object").clone());
    cluster.devices.pools.set_slice(
        name,
        serde_json::from_value(object(name, json!({}), whole)).expect("a slice"),
    );
}

/// Devices that are named by a digit each, and have that NUMA node.
fn gpus(numa_nodes: &[i64]) -> Value {
    let device = |(index, numa): (usize, &i64)| json!({"name": index.to_string(), "attributes": {"numa": {"int": numa}}});
    json!({"devices": numa_nodes.iter().enumerate().map(device).collect::<Vec<_>>()})
}

fn request(name: &str, mut spec: Value) -> Value {
    spec["deviceClassName"] = "gpu".into();
    json!({"name": name, "exactly": spec})
}

fn selecting(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

fn show(cluster: &mut ClusterState, claim: ResourceClaim) -> bool {
    cluster
        .devices
        .set_claim(&claim.key(), Some(Arc::new(claim)))
}

/// Adds a claim, and returns a pod that uses it.
fn claim(cluster: &mut ClusterState, name: &str, devices: Value) -> Arc<PodInfo> {
    let mut claim = object(name, json!({}), json!({"devices": devices}));
    claim["metadata"]["resourceVersion"] = "1".into();
    show(cluster, serde_json::from_value(claim).expect("a claim"));
    pod(
        name,
        json!({"resourceClaims": [{"name": "own", "resourceClaimName": name}]}),
    )
}

fn plan(cluster: &ClusterState, pod: &PodInfo, node: &str) -> Result<Plan, String> {
    Demand::of(cluster, pod)?
        .expect("claims")
        .plan(cluster, cluster.node(node).expect("a node"))
}

/// Allocates a new claim on the node a, as the cache shows it afterwards.
fn allocation(cluster: &mut ClusterState, devices: Value) -> Result<Value, String> {
    let pod = claim(
        cluster,
        &keelson_objects::names::generate("claim-"),
        devices,
    );
    let (claim, allocation) = plan(cluster, &pod, "a")?.allocations.remove(0);
    let status = serde_json::from_value(json!({"allocation": allocation})).expect("a status");
    show(
        cluster,
        ResourceClaim {
            status,
            ..ResourceClaim::clone(&claim)
        },
    );
    Ok(json!(allocation))
}

/// The same as `request=device` for each device, or why there are none.
fn allocate(cluster: &mut ClusterState, devices: Value) -> String {
    let named =
        |result: &Value| format!("{}={}", result["request"], result["device"]).replace('"', "");
    let listed = |one: Value| {
        one["devices"]["results"]
            .as_array()
            .expect("results")
            .iter()
            .map(named)
            .collect::<Vec<_>>()
    };
    allocation(cluster, devices).map_or_else(|error| error, |one| listed(one).join(" "))
}

fn one(cluster: &mut ClusterState, spec: Value) -> String {
    allocate(cluster, json!({"requests": [request("r", spec)]}))
}

const NONE: &str = "cannot allocate all claims";

#[test]
fn a_device_is_given_once_but_admins_see_all() {
    let mut cluster = cluster();
    publish(&mut cluster, "a", gpus(&[0, 1, 1]));
    publish(&mut cluster, "b", gpus(&[0, 0]));
    for (spec, expected) in [
        (json!({"adminAccess": true}), "r=0"),
        (selecting("device.attributes['gpu.io'].numa == 1"), "r=1"),
        (json!({"count": 3}), NONE),
        (json!({"allocationMode": "All"}), NONE),
        (json!({"count": 2}), "r=0 r=2"),
        (json!({}), NONE),
        (
            json!({"allocationMode": "All", "adminAccess": true}),
            "r=0 r=1 r=2",
        ),
    ] {
        assert_eq!(one(&mut cluster, spec.clone()), expected, "{spec}");
    }
    assert!(one(&mut cluster, json!({"count": 33})).ends_with("exceeds the claim limit of 32"));
}

#[test]
fn earlier_picks_are_taken_back_for_constraints_and_later_requests() {
    let both = [request("x", json!({})), request("y", json!({}))];
    let picky = [
        request("x", json!({})),
        request("y", selecting("device.attributes['gpu.io'].numa == 0")),
    ];
    for (devices, expected) in [
        (
            json!({"requests": both, "constraints": [{"matchAttribute": "gpu.io/numa"}]}),
            "x=1 y=2",
        ),
        (
            json!({"requests": both, "constraints": [{"matchAttribute": "gpu.io/numa", "requests": ["y"]}]}),
            "x=0 y=1",
        ),
        (
            json!({"requests": both, "constraints": [{"matchAttribute": "other.io/numa"}]}),
            NONE,
        ),
        (
            json!({"requests": [request("x", json!({"count": 3}))], "constraints": [{"distinctAttribute": "gpu.io/numa"}]}),
            "x=0 x=1 x=3",
        ),
        (json!({"requests": picky}), "x=1 y=0"),
    ] {
        let mut cluster = cluster();
        publish(&mut cluster, "a", gpus(&[0, 1, 1, 2]));
        assert_eq!(
            allocate(&mut cluster, devices.clone()),
            expected,
            "{devices}"
        );
    }
}

#[test]
fn the_first_available_alternative_decides_node_and_configuration() {
    let mut cluster = cluster();
    publish(&mut cluster, "a", gpus(&[0]));
    publish(&mut cluster, "b", gpus(&[0, 0]));
    let alternative =
        |name: &str, count: i64| json!({"name": name, "deviceClassName": "gpu", "count": count});
    let config = |request: &str| json!({"requests": [request], "opaque": {"driver": "gpu.io", "parameters": {}}});
    let devices = json!({
        "requests": [{"name": "r", "firstAvailable": [alternative("two", 2), alternative("one", 1)]}],
        "config": [config("r/two"), config("r/one"), config("r")],
    });
    let pod = claim(&mut cluster, "prefers", devices.clone());
    assert_eq!(decide(&cluster, &pod, 0, |_| 0), Ok("b".to_owned()));

    let allocation = allocation(&mut cluster, devices).expect("allocated");
    assert_eq!(
        allocation["devices"]["results"],
        json!([{"request": "r/one", "driver": "gpu.io", "pool": "a", "device": "0"}])
    );
    let config = allocation["devices"]["config"]
        .as_array()
        .expect("a list")
        .iter();
    let config: Value = config
        .map(|one| json!([one["source"], one["requests"][0]]))
        .collect();
    assert_eq!(
        config,
        json!([
            ["FromClass", "r/one"],
            ["FromClaim", "r/one"],
            ["FromClaim", "r"]
        ])
    );
    assert_eq!(
        allocation["nodeSelector"]["nodeSelectorTerms"][0]["matchFields"][0]["values"],
        json!(["a"])
    );
}

#[test]
fn devices_of_several_nodes_tie_the_claim_to_those() {
    let mut cluster = cluster();
    let on = |node: &str| json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}]});
    let devices = json!([{"name": "far", "nodeSelector": on("b")}, {"name": "near", "nodeSelector": on("a")}, {"name": "any", "allNodes": true}]);
    publish(
        &mut cluster,
        "rack",
        json!({"nodeName": null, "perDeviceNodeSelection": true, "devices": devices}),
    );
    let mut next = || {
        allocation(&mut cluster, json!({"requests": [request("r", json!({}))]}))
            .map(|one| one["nodeSelector"].clone())
    };
    assert_eq!(
        [next(), next(), next()],
        [Ok(on("a")), Ok(Value::Null), Err(NONE.to_owned())]
    );
}

#[test]
fn only_complete_and_consistent_pools_of_the_newest_generation_count() {
    let mut cluster = cluster();
    let part = |generation: i64, device: &str| json!({"nodeName": "a", "pool": {"name": "p", "generation": generation, "resourceSliceCount": 2}, "devices": [{"name": device}]});
    publish(&mut cluster, "old", part(1, "old"));
    publish(&mut cluster, "first", part(2, "x"));
    assert_eq!(one(&mut cluster, json!({})), NONE);
    assert!(
        one(&mut cluster, json!({"allocationMode": "All"}))
            .ends_with("resource pool gpu.io/p is currently being updated")
    );
    publish(&mut cluster, "second", part(2, "x"));
    assert_eq!(
        one(&mut cluster, json!({})),
        "invalid resource pools were encountered"
    );
    publish(&mut cluster, "second", part(2, "y"));
    cluster.devices.pools.set_slice("old", None);
    assert_eq!(
        one(&mut cluster, json!({"allocationMode": "All"})),
        "r=x r=y"
    );
}

#[test]
fn partitions_share_their_counters() {
    let mut cluster = cluster();
    let part = |name: &str, memory: &str| json!({"name": name, "consumesCounters": [{"counterSet": "gpu", "counters": {"memory": {"value": memory}}}]});
    let counters = json!([{"name": "gpu", "counters": {"memory": {"value": "40Gi"}}}]);
    let devices = [
        part("whole", "40Gi"),
        part("left", "20Gi"),
        part("right", "20Gi"),
    ];
    publish(
        &mut cluster,
        "a",
        json!({"sharedCounters": counters, "devices": devices}),
    );
    assert_eq!(one(&mut cluster, json!({"count": 2})), "r=left r=right");
    assert_eq!(one(&mut cluster, json!({})), NONE);
}

#[test]
fn a_shareable_device_is_given_until_its_capacity_is_consumed() {
    let mut cluster = cluster();
    let policy =
        json!({"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "3Gi"}});
    let capacity = json!({"memory": {"value": "4Gi", "requestPolicy": policy}});
    publish(
        &mut cluster,
        "a",
        json!({"devices": [{"name": "0", "allowMultipleAllocations": true, "capacity": capacity}]}),
    );
    let mut consumed = |requests: Value| {
        let allocation = allocation(
            &mut cluster,
            json!({"requests": [request("r", json!({"capacity": {"requests": requests}}))]}),
        );
        allocation.map_or(Value::Null, |one| {
            one["devices"]["results"][0]["consumedCapacity"]["memory"].clone()
        })
    };
    let asked = [
        json!({"memory": "3500Mi"}),
        json!({"cores": "1"}),
        json!({"memory": "2049Mi"}),
        json!({"memory": "2Gi"}),
        json!({}),
        json!({}),
    ];
    assert_eq!(
        json!(asked.map(&mut consumed)),
        json!([null, null, "3Gi", null, "1Gi", null])
    );
}

#[test]
fn taints_keep_claims_away_and_devices_with_binding_conditions_come_last() {
    let mut cluster = cluster();
    let tainted = |name: &str, effect: &str| json!({"name": name, "taints": [{"key": "hot", "effect": effect}]});
    let devices = [
        json!({"name": "late", "bindingConditions": ["Attached"]}),
        tainted("hot", "NoSchedule"),
        tainted("warm", "None"),
    ];
    publish(&mut cluster, "a", json!({"devices": devices}));
    assert_eq!(
        [(); 3].map(|()| one(&mut cluster, json!({}))),
        ["r=warm", "r=late", NONE]
    );
    assert_eq!(
        one(
            &mut cluster,
            json!({"tolerations": [{"key": "hot", "operator": "Exists"}]})
        ),
        "r=hot"
    );
}

#[test]
fn a_rule_taints_the_devices_that_it_selects() {
    for (selector, effect, expected) in [
        (json!({}), "NoExecute", NONE),
        (json!({}), "None", "r=0"),
        (Value::Null, "NoSchedule", "r=0"),
        (
            json!({"driver": "gpu.io", "pool": "a", "device": "0"}),
            "NoSchedule",
            "r=1",
        ),
        (json!({"pool": "b"}), "NoSchedule", "r=0"),
    ] {
        let mut cluster = cluster();
        publish(&mut cluster, "a", gpus(&[0, 0]));
        let rule = json!({"spec": {"deviceSelector": selector, "taint": {"key": "hot", "effect": effect}}});
        cluster
            .devices
            .taint_rules
            .push(serde_json::from_value(rule).expect("a rule"));
        assert_eq!(
            one(&mut cluster, json!({})),
            expected,
            "{selector} {effect}"
        );
        assert_ne!(
            one(&mut cluster, json!({"tolerations": [{"key": "hot"}]})),
            NONE
        );
    }
}

#[test]
fn binding_conditions_hold_fail_or_time_out() {
    let result = json!({"bindingConditions": ["Attached"], "bindingFailureConditions": ["Lost"]});
    let allocation =
        json!({"allocationTimestamp": "1970-01-01T00:00:00Z", "devices": {"results": [result]}});
    for (holding, second, expected) in [
        ("Other", 600, Some(false)),
        ("Other", 601, None),
        ("Attached", 601, Some(true)),
        ("Lost", 0, None),
    ] {
        let condition = json!({"type": holding, "status": "True", "lastTransitionTime": "1970-01-01T00:00:00Z"});
        let claim =
            json!({"status": {"allocation": allocation, "devices": [{"conditions": [condition]}]}});
        let (claim, now) = (
            serde_json::from_value(claim).expect("a claim"),
            Timestamp::constant(second, 0),
        );
        assert_eq!(
            binding::is_ready(&claim, now).ok(),
            expected,
            "{holding} {second}"
        );
    }
}

#[test]
fn a_range_of_capacity_may_have_fractions() {
    let share =
        json!({"value": "1", "requestPolicy": {"validRange": {"min": "100m", "step": "200m"}}});
    let device = serde_json::from_value(json!({"capacity": {"share": share}})).expect("a device");
    let requested = serde_json::from_value(json!({"share": "350m"})).expect("a request");
    assert_eq!(
        capacity::consumed(&device, &requested).expect("it fits")["share"].to_string(),
        "500m"
    );
}

#[test]
fn a_selector_fails_only_on_a_device_that_the_search_reaches() {
    let mut cluster = cluster();
    publish(
        &mut cluster,
        "a",
        json!({"devices": [gpus(&[0])["devices"][0], {"name": "plain"}]}),
    );
    let spec = selecting("device.attributes['gpu.io'].numa == 0");
    assert_eq!(one(&mut cluster, spec.clone()), "r=0");
    assert!(one(&mut cluster, spec).ends_with("selector #0: CEL runtime error: no such key: numa"));
}

#[test]
fn a_hopeless_search_ends_and_the_next_node_gets_its_turn() {
    let mut cluster = cluster();
    publish(&mut cluster, "a", gpus(&[0; 15]));
    publish(&mut cluster, "b", gpus(&[0; 16]));
    let requests: Vec<Value> = (0..16)
        .map(|index| request(&format!("r{index}"), json!({})))
        .collect();
    let pod = claim(&mut cluster, "many", json!({"requests": requests}));
    assert_eq!(decide(&cluster, &pod, 0, |_| 0), Ok("b".to_owned()));
}

#[test]
fn a_pending_allocation_holds_its_devices_until_its_fate_is_known() {
    let now = Instant::now();
    for write in [
        Write::Refused,
        Write::Committed("2".into()),
        Write::InDoubtUntil(now),
    ] {
        let mut cluster = cluster();
        publish(&mut cluster, "a", gpus(&[0]));
        let [first, second] = ["first", "second"].map(|name| {
            claim(
                &mut cluster,
                name,
                json!({"requests": [request("r", json!({}))]}),
            )
        });
        let (mut claim, allocation) = plan(&cluster, &first, "a")
            .expect("a plan")
            .allocations
            .remove(0);
        cluster.devices.assume(&claim, allocation);
        assert!(
            plan(&cluster, &first, "a")
                .is_err_and(|why| why.ends_with("in the process of being allocated"))
        );

        let is_free = cluster.devices.written(&claim, write.clone());
        assert_eq!(
            (is_free, plan(&cluster, &second, "a").is_ok()),
            (write == Write::Refused, write == Write::Refused)
        );
        // The cache may skip the version that had the allocation.
        Arc::make_mut(&mut claim).metadata.resource_version = Some("3".into());
        assert_eq!(
            show(&mut cluster, ResourceClaim::clone(&claim)),
            matches!(write, Write::Committed(_))
        );
        assert_eq!(
            cluster.devices.end_doubts(now),
            matches!(write, Write::InDoubtUntil(_))
        );
        assert!(plan(&cluster, &second, "a").is_ok());
    }
}

#[test]
fn a_pod_is_told_what_it_waits_for() {
    let mut cluster = cluster();
    let message = |cluster: &ClusterState, pod: &PodInfo| {
        decide(cluster, pod, 0, |_| 0).expect_err("unfit").message()
    };
    let generated = pod(
        "p",
        json!({"resourceClaims": [{"name": "own", "resourceClaimTemplateName": "t"}]}),
    );
    assert!(is_about_to_get_claims(&cluster, &generated));
    let classless = claim(
        &mut cluster,
        "c",
        json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "tpu"}}]}),
    );
    assert!(message(&cluster, &classless).contains("request r: device class tpu does not exist"));
    let wanting = claim(
        &mut cluster,
        "w",
        json!({"requests": [request("r", json!({}))]}),
    );
    assert_eq!(
        message(&cluster, &wanting),
        "0/2 nodes are available: 2 cannot allocate all claims."
    );
    let change = |pod: &PodInfo| {
        crate::advice::verdicts::of(&cluster, pod).nodes[0]
            .change
            .contains("ResourceClaims")
    };
    assert_eq!(
        [change(&wanting), change(&testing::asking("large", "9"))],
        [true, false]
    );
}

#[test]
fn nobody_is_preempted_on_a_node_without_the_devices() {
    let mut cluster = cluster();
    for node in ["a", "b"] {
        testing::place(&mut cluster, &testing::asking(node, "4"), node);
    }
    publish(&mut cluster, "b", gpus(&[0]));
    claim(
        &mut cluster,
        "c",
        json!({"requests": [request("r", json!({}))]}),
    );
    let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
    let pod = pod(
        "p",
        json!({"priority": 1, "containers": containers, "resourceClaims": [{"name": "own", "resourceClaimName": "c"}]}),
    );
    let unfit = decide(&cluster, &pod, 0, |_| 0).expect_err("no room");
    assert_eq!(
        crate::preempt::preempt(&cluster, &pod, &unfit).map(|room| room.node),
        Ok("b".to_owned())
    );
}
