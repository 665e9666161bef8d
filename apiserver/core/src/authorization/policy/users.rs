//! Roles for people: `cluster-admin`, and `admin`, `edit` and `view`, which are made of parts so that others can add theirs.

use super::{ALL, Permission, READ, RoleTable, WRITE, allow, role};

/// What the label of a part begins with; the name of the whole follows.
pub const AGGREGATE: &str = "rbac.authorization.k8s.io/aggregate-to-";

const fn whole(name: &'static str, part_of: Option<&'static str>) -> RoleTable {
    RoleTable { name, part_of, consists_of: Some(name), permissions: &[] }
}

const fn part(name: &'static str, part_of: &'static str, permissions: &'static [Permission]) -> RoleTable {
    RoleTable { name, part_of: Some(part_of), consists_of: None, permissions }
}

pub(super) const ROLES: &[RoleTable] = &[
    role(
        "cluster-admin",
        &[allow(ALL, ALL, ALL), Permission { groups: &[], resources: &[], names: &[], verbs: ALL, paths: ALL }],
    ),
    part("system:aggregate-to-admin", "admin", ADMIN),
    part("system:aggregate-to-edit", "edit", EDIT),
    part("system:aggregate-to-view", "view", VIEW),
    // Not under the name that metrics-server has for it: installing that would end in a conflict.
    part("system:aggregate-metrics-to-view", "view", &[allow(&["metrics.k8s.io"], &["nodes", "pods"], READ)]),
    whole("admin", None),
    whole("edit", Some("admin")),
    whole("view", Some("edit")),
];

const ADMIN: &[Permission] = &[
    allow(&["authorization.k8s.io"], &["localsubjectaccessreviews"], &["create"]),
    allow(&["rbac.authorization.k8s.io"], &["rolebindings", "roles"], READ),
    allow(&["rbac.authorization.k8s.io"], &["rolebindings", "roles"], WRITE),
];

const EDIT: &[Permission] = &[
    // To read these is as good as to act as somebody else.
    allow(&[""], &["pods/attach", "pods/exec", "pods/portforward", "pods/proxy", "secrets", "services/proxy"], READ),
    allow(&[""], &["serviceaccounts"], &["impersonate"]),
    allow(&[""], &["pods", "pods/attach", "pods/exec", "pods/portforward", "pods/proxy"], WRITE),
    allow(&[""], &["pods/eviction"], &["create"]),
    allow(
        &[""],
        &[
            "configmaps",
            "events",
            "persistentvolumeclaims",
            "replicationcontrollers",
            "replicationcontrollers/scale",
            "secrets",
            "serviceaccounts",
            "services",
            "services/proxy",
        ],
        WRITE,
    ),
    allow(&[""], &["serviceaccounts/token"], &["create"]),
    allow(
        &["apps"],
        &[
            "daemonsets",
            "deployments",
            "deployments/rollback",
            "deployments/scale",
            "replicasets",
            "replicasets/scale",
            "statefulsets",
            "statefulsets/scale",
        ],
        WRITE,
    ),
    allow(&["autoscaling"], &["horizontalpodautoscalers"], WRITE),
    allow(&["batch"], &["cronjobs", "jobs"], WRITE),
    allow(&["policy"], &["poddisruptionbudgets"], WRITE),
    allow(&["networking.k8s.io"], &["ingresses", "networkpolicies"], WRITE),
    allow(EXTENSIONS, FORMER, WRITE),
    allow(EXTENSIONS, &["deployments/rollback"], WRITE),
    allow(&["coordination.k8s.io"], &["leases"], READ),
    allow(&["coordination.k8s.io"], &["leases"], WRITE),
    allow(&["resource.k8s.io"], &["resourceclaims", "resourceclaimtemplates"], WRITE),
];

const VIEW: &[Permission] = &[
    allow(&["resource.k8s.io"], &["resourceclaims", "resourceclaims/status", "resourceclaimtemplates"], READ),
    allow(
        &[""],
        &[
            "configmaps",
            "endpoints",
            "persistentvolumeclaims",
            "persistentvolumeclaims/status",
            "pods",
            "replicationcontrollers",
            "replicationcontrollers/scale",
            "serviceaccounts",
            "services",
            "services/status",
        ],
        READ,
    ),
    allow(
        &[""],
        &[
            "bindings",
            "events",
            "limitranges",
            "namespaces/status",
            "pods/log",
            "pods/status",
            "replicationcontrollers/status",
            "resourcequotas",
            "resourcequotas/status",
        ],
        READ,
    ),
    // In a namespace this is the namespace itself.
    allow(&[""], &["namespaces"], READ),
    allow(&["discovery.k8s.io"], &["endpointslices"], READ),
    allow(
        &["apps"],
        &[
            "controllerrevisions",
            "daemonsets",
            "daemonsets/status",
            "deployments",
            "deployments/scale",
            "deployments/status",
            "replicasets",
            "replicasets/scale",
            "replicasets/status",
            "statefulsets",
            "statefulsets/scale",
            "statefulsets/status",
        ],
        READ,
    ),
    allow(&["autoscaling"], &["horizontalpodautoscalers", "horizontalpodautoscalers/status"], READ),
    allow(&["batch"], &["cronjobs", "cronjobs/status", "jobs", "jobs/status"], READ),
    allow(&["policy"], &["poddisruptionbudgets", "poddisruptionbudgets/status"], READ),
    allow(&["networking.k8s.io"], &["ingresses", "ingresses/status", "networkpolicies"], READ),
    allow(EXTENSIONS, FORMER, READ),
    allow(EXTENSIONS, &["daemonsets/status", "deployments/status", "ingresses/status", "replicasets/status"], READ),
];

/// The group is served no more. Charts still name it in their Roles, and nobody may grant a right without having it.
const EXTENSIONS: &[&str] = &["extensions"];
const FORMER: &[&str] = &[
    "daemonsets",
    "deployments",
    "deployments/scale",
    "ingresses",
    "networkpolicies",
    "replicasets",
    "replicasets/scale",
    "replicationcontrollers/scale",
];
