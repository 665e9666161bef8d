//! The FlowSchemas and PriorityLevelConfigurations that every cluster has, with the values of
//! Kubernetes 1.36 (`k8s.io/apiserver/pkg/apis/flowcontrol/bootstrap`).

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::user::User;

/// While it is "true" on a default object, changes to the object's spec are undone.
pub const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
pub const CATCH_ALL: &str = "catch-all";
const EXEMPT: &str = "exempt";

const CONTROLLERS: &str = "system:kube-controller-manager";
const SCHEDULER: &str = "system:kube-scheduler";

/// Name, nominalConcurrencyShares, lendablePercent, queues, handSize.
const QUEUING_LEVELS: [(&str, u32, u32, u32, u32); 6] = [
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

pub static LEVELS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    let limited = |name: &str, shares: u32, lendable: u32, response: Value| {
        let limits = json!({ "nominalConcurrencyShares": shares, "limitResponse": response, "lendablePercent": lendable });
        object(name, json!({ "type": "Limited", "limited": limits }))
    };
    let mut levels = vec![
        object(
            EXEMPT,
            json!({ "type": "Exempt", "exempt": { "nominalConcurrencyShares": 0, "lendablePercent": 0 } }),
        ),
        limited(CATCH_ALL, 5, 0, json!({ "type": "Reject" })),
    ];
    for (name, shares, lendable, queues, hand_size) in QUEUING_LEVELS {
        let queuing = json!({ "queues": queues, "handSize": hand_size, "queueLengthLimit": 50 });
        levels.push(limited(
            name,
            shares,
            lendable,
            json!({ "type": "Queue", "queuing": queuing }),
        ));
    }
    levels
});

pub static SCHEMAS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    let user = |name: &str| json!({ "kind": "User", "user": { "name": name } });
    let group = |name: &str| json!({ "kind": "Group", "group": { "name": name } });
    let kube_system = json!({ "kind": "ServiceAccount", "serviceAccount": { "namespace": "kube-system", "name": "*" } });
    let everybody = json!([group(User::UNAUTHENTICATED), group(User::AUTHENTICATED)]);
    let nodes = json!([group(User::NODES)]);
    let anywhere = |group: &str, resources: Value| json!({ "verbs": ["*"], "apiGroups": [group], "resources": resources, "clusterScope": true, "namespaces": ["*"] });
    let leases = |verbs: Value| json!({ "verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "namespaces": ["*"] });
    let everything = |subjects: Value| {
        let paths = json!([{ "verbs": ["*"], "nonResourceURLs": ["*"] }]);
        json!({ "subjects": subjects, "resourceRules": [anywhere("*", json!(["*"]))], "nonResourceRules": paths })
    };
    let probes =
        json!([{ "verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"] }]);
    let probes = json!({ "subjects": everybody, "nonResourceRules": probes });
    let electors = json!([user(CONTROLLERS), user(SCHEDULER), kube_system]);
    let election = json!({ "subjects": electors, "resourceRules": [leases(json!(["get", "create", "update"]))] });
    let heartbeats = json!([
        anywhere("", json!(["nodes", "nodes/status"])),
        leases(json!(["*"]))
    ]);
    let heartbeats = json!({ "subjects": nodes, "resourceRules": heartbeats });
    let table = [
        (
            EXEMPT,
            EXEMPT,
            1,
            "",
            everything(json!([group(User::MASTERS)])),
        ),
        ("probes", EXEMPT, 2, "", probes),
        (
            "system-leader-election",
            "leader-election",
            100,
            "ByUser",
            election,
        ),
        ("system-node-high", "node-high", 400, "ByUser", heartbeats),
        ("system-nodes", "system", 500, "ByUser", everything(nodes)),
        (
            "kube-controller-manager",
            "workload-high",
            800,
            "ByNamespace",
            everything(json!([user(CONTROLLERS)])),
        ),
        (
            "kube-scheduler",
            "workload-high",
            800,
            "ByNamespace",
            everything(json!([user(SCHEDULER)])),
        ),
        (
            "kube-system-service-accounts",
            "workload-high",
            900,
            "ByNamespace",
            everything(json!([kube_system])),
        ),
        (
            "service-accounts",
            "workload-low",
            9000,
            "ByUser",
            everything(json!([group("system:serviceaccounts")])),
        ),
        (
            "global-default",
            "global-default",
            9900,
            "ByUser",
            everything(everybody.clone()),
        ),
        (
            CATCH_ALL,
            CATCH_ALL,
            10_000,
            "ByUser",
            everything(everybody),
        ),
    ];
    let schema = |(name, level, precedence, method, rule): (&str, &str, u32, &str, Value)| {
        let mut spec = json!({ "priorityLevelConfiguration": { "name": level }, "matchingPrecedence": precedence });
        if !method.is_empty() {
            spec["distinguisherMethod"] = json!({ "type": method });
        }
        spec["rules"] = json!([rule]);
        object(name, spec)
    };
    table.into_iter().map(schema).collect()
});

fn object(name: &str, spec: Value) -> Value {
    json!({ "metadata": { "name": name, "annotations": { AUTO_UPDATE: "true" } }, "spec": spec })
}

/// The spec that an object among `defaults` must have, if it is a mandatory one that nobody may
/// change. The shares of the exempt level may be changed, and nothing else is in its spec.
pub fn fixed_spec<'a>(defaults: &'a [Value], name: &str) -> Option<&'a Value> {
    let default = defaults
        .iter()
        .find(|default| default["metadata"]["name"] == name)?;
    Some(&default["spec"])
        .filter(|spec| matches!(name, EXEMPT | CATCH_ALL) && spec["type"] != "Exempt")
}
