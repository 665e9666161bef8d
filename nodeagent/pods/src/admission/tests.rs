use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};

use super::{Host, ended_elsewhere, rejection, verdict};
use crate::fixtures;

fn allocatable() -> BTreeMap<String, Quantity> {
    let amounts = [
        ("cpu", "2"),
        ("memory", "1Gi"),
        ("ephemeral-storage", "10Gi"),
        ("pods", "3"),
    ];
    amounts
        .into_iter()
        .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())))
        .collect()
}

fn node() -> Node {
    let node = json!({
        "metadata": {"name": "n1", "labels": {"disk": "ssd", "cores": "8"}},
        "spec": {"taints": [{"key": "old", "effect": "NoSchedule"}, {"key": "dead", "value": "x", "effect": "NoExecute"}]},
        "status": {"allocatable": {"example.com/card": "2"}},
    });
    serde_json::from_value(node).expect("a node")
}

/// A pod with this spec; it tolerates everything unless it says otherwise.
fn pod(mut spec: Value) -> Pod {
    let fields = spec.as_object_mut().expect("a spec");
    fields.entry("containers").or_insert(json!([{"name": "a"}]));
    fields
        .entry("tolerations")
        .or_insert(json!([{"operator": "Exists"}]));
    fixtures::pod(spec)
}

fn asking(requests: Value) -> Value {
    json!({"containers": [{"name": "a", "resources": {"requests": requests}}]})
}

/// `reason: message`, or nothing for a pod that may run.
fn admit(pod: &Pod, node: Option<&Node>, others: &[Pod]) -> String {
    let others: Vec<Arc<Pod>> = others.iter().cloned().map(Arc::new).collect();
    let host = Host {
        node,
        allocatable: &allocatable(),
        apparmor: false,
        selinux: false,
        sysctls: &[],
    };
    rejection(pod, host, &others)
        .map(|rejection| format!("{}: {}", rejection.reason, rejection.message))
        .unwrap_or_default()
}

fn evaluate(spec: Value, others: &[Pod]) -> String {
    admit(&pod(spec), Some(&node()), others)
}

#[test]
fn what_fits_is_let_in() {
    let unconfined = json!({"appArmorProfile": {"type": "Unconfined"}, "supplementalGroupsPolicy": "Merge",
        "sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}, {"name": "net/ipv4/tcp_syncookies", "value": "1"}]});
    let table = [
        json!({}),
        json!({"os": {"name": "linux"}, "hostUsers": false, "securityContext": unconfined}),
        asking(json!({"cpu": "2", "memory": "1Gi", "example.com/card": "2"})),
        // Known to the cluster or to a driver, not to the node.
        asking(json!({"example.com/other": "7"})),
    ];
    for spec in table {
        assert_eq!(evaluate(spec.clone(), &[]), "", "{spec}");
    }
}

#[test]
fn what_the_pod_asks_for_must_be_free() {
    let half = pod(asking(
        json!({"cpu": "1500m", "memory": "512Mi", "example.com/card": "1"}),
    ));
    let short = |name: &str, numbers: &str| {
        format!("OutOf{name}: Node didn't have enough resource: {name}, {numbers}")
    };
    let table = [
        (asking(json!({"cpu": "500m"})), String::new()),
        (
            asking(json!({"cpu": "501m"})),
            short("cpu", "requested: 501, used: 1500, capacity: 2000"),
        ),
        (
            asking(json!({"memory": "513Mi", "cpu": "1m"})),
            short(
                "memory",
                "requested: 537919488, used: 536870912, capacity: 1073741824",
            ),
        ),
        (
            asking(json!({"example.com/card": "2"})),
            short("example.com/card", "requested: 2, used: 1, capacity: 2"),
        ),
        (
            asking(json!({"hugepages-2Mi": "2Mi"})),
            short("hugepages-2Mi", "requested: 2097152, used: 0, capacity: 0"),
        ),
    ];
    for (spec, want) in table {
        assert_eq!(
            evaluate(spec.clone(), std::slice::from_ref(&half)),
            want,
            "{spec}"
        );
    }
    let small = pod(json!({}));
    let full = [small.clone(), small.clone(), small];
    assert_eq!(evaluate(json!({}), &full[1..]), "");
    assert_eq!(
        evaluate(json!({}), &full),
        short("pods", "requested: 1, used: 3, capacity: 3")
    );
}

#[test]
fn a_pods_greediest_moment_counts() {
    let asks = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let app = json!([{"name": "a", "resources": asks("1")}]);
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": asks("500m")});
    let table = [
        (
            json!({"containers": app, "initContainers": [{"name": "i", "resources": asks("2")}]}),
            2000,
        ),
        (
            json!({"containers": app, "initContainers": [sidecar, {"name": "i", "resources": asks("2")}]}),
            2500,
        ),
        (
            json!({"containers": app, "initContainers": [{"name": "i", "resources": asks("2")}, sidecar]}),
            2000,
        ),
        (
            json!({"containers": app, "initContainers": [sidecar]}),
            1500,
        ),
        (
            json!({"containers": app, "overhead": {"cpu": "250m"}}),
            1250,
        ),
        (
            json!({"containers": app, "resources": asks("3"), "overhead": {"cpu": "250m"}}),
            3250,
        ),
    ];
    // With that much taken already, nothing fits, and the message tells what was asked for.
    let full = pod(asking(json!({"cpu": "2"})));
    for (spec, milli) in table {
        let response = evaluate(spec.clone(), std::slice::from_ref(&full));
        assert!(
            response.contains(&format!("requested: {milli}, used: 2000")),
            "{spec}: {response}"
        );
    }
}

#[test]
fn the_node_must_be_one_that_the_pod_wants() {
    let require = |terms: Value| {
        let required = json!({"nodeSelectorTerms": terms});
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
    };
    let expression = |key: &str, operator: &str, values: Value| {
        require(
            json!([{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]),
        )
    };
    let named = |name: &str| json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]}]);
    let table = [
        (json!({"nodeSelector": {"disk": "ssd"}}), true),
        (
            json!({"nodeSelector": {"disk": "ssd", "gpu": "yes"}}),
            false,
        ),
        (expression("disk", "In", json!(["hdd", "ssd"])), true),
        (expression("disk", "NotIn", json!(["ssd"])), false),
        (expression("gpu", "NotIn", json!(["yes"])), true),
        (expression("gpu", "Exists", json!([])), false),
        (expression("gpu", "DoesNotExist", json!([])), true),
        (expression("cores", "Gt", json!(["7"])), true),
        (expression("cores", "Lt", json!(["8"])), false),
        (require(named("n1")), true),
        (require(named("n2")), false),
        (require(json!([{}])), false),
    ];
    let want = "NodeAffinity: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    for (spec, fits) in table {
        assert_eq!(
            evaluate(spec.clone(), &[]),
            if fits { "" } else { want },
            "{spec}"
        );
        assert_eq!(
            admit(&pod(spec), None, &[]),
            "",
            "without a Node nothing is held against the pod"
        );
    }
}

#[test]
fn a_host_port_is_had_by_one_pod() {
    let with = |port: Value| json!({"containers": [{"name": "a", "ports": [port]}]});
    let taken = pod(with(
        json!({"containerPort": 80, "hostPort": 80, "protocol": "TCP", "hostIP": "10.0.0.1"}),
    ));
    let table = [
        (with(json!({"containerPort": 80})), true),
        (with(json!({"containerPort": 80, "hostPort": 81})), true),
        (
            with(json!({"containerPort": 80, "hostPort": 80, "protocol": "UDP"})),
            true,
        ),
        (
            with(json!({"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.2"})),
            true,
        ),
        (
            with(json!({"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.1"})),
            false,
        ),
        (with(json!({"containerPort": 8080, "hostPort": 80})), false),
    ];
    let want = "NodePorts: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
    for (spec, free) in table {
        let response = evaluate(spec.clone(), std::slice::from_ref(&taken));
        assert_eq!(response, if free { "" } else { want }, "{spec}");
    }
}

#[test]
fn only_taints_that_evict_count() {
    let want = "TaintToleration: Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate";
    let table = [
        (json!([]), want),
        (json!([{"key": "dead", "value": "y"}]), want),
        (
            json!([{"key": "dead", "value": "x", "effect": "NoSchedule"}]),
            want,
        ),
        (json!([{"key": "dead", "value": "x"}]), ""),
        (
            json!([{"key": "dead", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}]),
            "",
        ),
    ];
    for (tolerations, want) in table {
        assert_eq!(
            evaluate(json!({"tolerations": tolerations}), &[]),
            want,
            "{tolerations}"
        );
    }
}

#[test]
fn what_this_node_cannot_do_is_refused() {
    let sysctl =
        |name: &str| json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
    let on_host = |name: &str, field: &str| {
        let mut spec = sysctl(name);
        spec[field] = json!(true);
        spec
    };
    let confined = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
    let free = json!({"appArmorProfile": {"type": "Unconfined"}});
    let no_apparmor = "AppArmor: Cannot enforce AppArmor: AppArmor is not enabled on the host";
    let table = [
        (
            json!({"os": {"name": "windows"}}),
            "PodOSNotSupported: Failed to admit pod as the OS field doesn't match node OS",
        ),
        (
            sysctl("kernel.msgmax"),
            "SysctlForbidden: forbidden sysctl: \"kernel.msgmax\" not allowlisted",
        ),
        (
            on_host("net.ipv4.tcp_rmem", "hostNetwork"),
            "SysctlForbidden: forbidden sysctl: \"net.ipv4.tcp_rmem\" not allowed with host Net enabled",
        ),
        (
            on_host("kernel.shm_rmid_forced", "hostIPC"),
            "SysctlForbidden: forbidden sysctl: \"kernel.shm_rmid_forced\" not allowed with host IPC enabled",
        ),
        (on_host("kernel.shm_rmid_forced", "hostNetwork"), ""),
        (
            json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}),
            "SupplementalGroupsPolicyNotSupported: SupplementalGroupsPolicy=Strict is not supported in this node",
        ),
        (json!({"securityContext": confined}), no_apparmor),
        (
            json!({"containers": [{"name": "a", "securityContext": confined}]}),
            no_apparmor,
        ),
        (
            json!({"securityContext": confined, "containers": [{"name": "a", "securityContext": free}]}),
            "",
        ),
    ];
    for (spec, want) in table {
        assert_eq!(evaluate(spec.clone(), &[]), want, "{spec}");
    }
    let mut labelled = pod(json!({}));
    labelled.metadata.labels = Some(BTreeMap::from([(
        "kubernetes.io/os".to_owned(),
        "windows".to_owned(),
    )]));
    let want = "PodOSSelectorNodeLabelDoesNotMatch: Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
    assert_eq!(admit(&labelled, None, &[]), want);
}

#[test]
fn a_rejection_becomes_a_verdict() {
    let reason = super::Reason::new("OutOfcpu", "no");
    let given = verdict(&reason);
    assert_eq!(
        (given.reason.as_str(), given.message.as_str()),
        ("OutOfcpu", "Pod was rejected: no")
    );
    let mut pod = pod(json!({}));
    assert_eq!(ended_elsewhere(&pod), None);
    for (phase, ended) in [
        ("Pending", false),
        ("Running", false),
        ("Succeeded", true),
        ("Failed", true),
    ] {
        pod.status = serde_json::from_value(json!({"phase": phase})).expect("a status");
        assert_eq!(
            ended_elsewhere(&pod).is_some_and(|verdict| verdict.refused),
            ended,
            "{phase}"
        );
    }
}

#[test]
fn a_host_that_enforces_selinux_rejects_a_pod_that_asks_for_a_label() {
    let level = json!({"seLinuxOptions": {"level": "s0:c1,c2"}});
    for (of_pod, own, selinux, is_rejected) in [
        (level.clone(), json!({}), true, true),
        (json!({}), level.clone(), true, true),
        (level.clone(), json!({}), false, false),
        (level, json!({"privileged": true}), true, false),
        (json!({}), json!({"seLinuxOptions": {}}), true, false),
        (
            json!({"seLinuxOptions": {"type": "spc_t"}}),
            json!({}),
            true,
            false,
        ),
    ] {
        let pod = pod(
            json!({"securityContext": of_pod, "containers": [{"name": "a", "securityContext": own}]}),
        );
        let host = Host {
            node: None,
            allocatable: &allocatable(),
            apparmor: false,
            selinux,
            sysctls: &[],
        };
        let reason = rejection(&pod, host, &[]).map(|rejection| rejection.reason);
        assert_eq!(
            reason.as_deref(),
            is_rejected.then_some("SELinux"),
            "{of_pod} {own}"
        );
    }
}
