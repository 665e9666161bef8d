//! Roles for people: `cluster-admin`, and `admin`, `edit` and `view`, which are made of parts so
//! that others can add theirs.

use super::{ALL, Permission, READ, RoleTable, WRITE, allow, role};

/// The prefix of the label that aggregates a ClusterRole into another, whose name follows it.
pub const AGGREGATE: &str = "rbac.authorization.k8s.io/aggregate-to-";

/// Defines a ClusterRole that gets all its rules by aggregation, and may itself be aggregated into
/// `part_of`.
const fn aggregated(name: &'static str, part_of: Option<&'static str>) -> RoleTable {
    RoleTable {
        name,
        part_of,
        consists_of: Some(name),
        permissions: &[],
    }
}

/// Defines a ClusterRole whose rules are aggregated into `part_of`.
const fn part(
    name: &'static str,
    part_of: &'static str,
    permissions: &'static [Permission],
) -> RoleTable {
    RoleTable {
        name,
        part_of: Some(part_of),
        consists_of: None,
        permissions,
    }
}

/// The default ClusterRoles for people, and the roles that are aggregated into them.
pub(super) const ROLES: &[RoleTable] = &[
    role(
        "cluster-admin",
        &[
            allow(ALL, ALL, ALL),
            Permission {
                groups: &[],
                resources: &[],
                names: &[],
                verbs: ALL,
                paths: ALL,
            },
        ],
    ),
    part("system:aggregate-to-admin", "admin", ADMIN),
    part("system:aggregate-to-edit", "edit", EDIT),
    part("system:aggregate-to-view", "view", VIEW),
    // The name differs from that of metrics-server's role, so that installing metrics-server causes
    // no conflict.
    part(
        "system:aggregate-metrics-to-view",
        "view",
        &[allow(&["metrics.k8s.io"], &["nodes", "pods"], READ)],
    ),
    aggregated("admin", None),
    aggregated("edit", Some("admin")),
    aggregated("view", Some("edit")),
];

/// The rules that `admin` has in addition to those of `edit`.
const ADMIN: &[Permission] = &[
    allow(
        &["authorization.k8s.io"],
        &["localsubjectaccessreviews"],
        &["create"],
    ),
    allow(
        &["rbac.authorization.k8s.io"],
        &["rolebindings", "roles"],
        READ,
    ),
    allow(
        &["rbac.authorization.k8s.io"],
        &["rolebindings", "roles"],
        WRITE,
    ),
];

/// The rules that `edit` has in addition to those of `view`.
const EDIT: &[Permission] = &[
    // Reading these lets a user act as another, so `view` does not have them.
    allow(
        &[""],
        &[
            "pods/attach",
            "pods/exec",
            "pods/portforward",
            "pods/proxy",
            "secrets",
            "services/proxy",
        ],
        READ,
    ),
    allow(&[""], &["serviceaccounts"], &["impersonate"]),
    allow(
        &[""],
        &[
            "pods",
            "pods/attach",
            "pods/exec",
            "pods/portforward",
            "pods/proxy",
        ],
        WRITE,
    ),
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
    allow(
        &["networking.k8s.io"],
        &["ingresses", "networkpolicies"],
        WRITE,
    ),
    allow(EXTENSIONS, EXTENSIONS_RESOURCES, WRITE),
    allow(EXTENSIONS, &["deployments/rollback"], WRITE),
    allow(&["coordination.k8s.io"], &["leases"], READ),
    allow(&["coordination.k8s.io"], &["leases"], WRITE),
    allow(
        &["resource.k8s.io"],
        &["resourceclaims", "resourceclaimtemplates"],
        WRITE,
    ),
    allow(&["snapshot.storage.k8s.io"], &["volumesnapshots"], WRITE),
];

/// The read-only rules of `view`.
const VIEW: &[Permission] = &[
    allow(
        &["resource.k8s.io"],
        &[
            "resourceclaims",
            "resourceclaims/status",
            "resourceclaimtemplates",
        ],
        READ,
    ),
    allow(&["snapshot.storage.k8s.io"], &["volumesnapshots"], READ),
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
    // In a RoleBinding, this allows reading only the binding's own namespace.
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
    allow(
        &["autoscaling"],
        &[
            "horizontalpodautoscalers",
            "horizontalpodautoscalers/status",
        ],
        READ,
    ),
    allow(
        &["batch"],
        &["cronjobs", "cronjobs/status", "jobs", "jobs/status"],
        READ,
    ),
    allow(
        &["policy"],
        &["poddisruptionbudgets", "poddisruptionbudgets/status"],
        READ,
    ),
    allow(
        &["networking.k8s.io"],
        &["ingresses", "ingresses/status", "networkpolicies"],
        READ,
    ),
    allow(EXTENSIONS, EXTENSIONS_RESOURCES, READ),
    allow(
        EXTENSIONS,
        &[
            "daemonsets/status",
            "deployments/status",
            "ingresses/status",
            "replicasets/status",
        ],
        READ,
    ),
];

/// The API group `extensions`, which is no longer served. Charts still name it in their Roles, and
/// a user can grant only rights that they have.
const EXTENSIONS: &[&str] = &["extensions"];
const EXTENSIONS_RESOURCES: &[&str] = &[
    "daemonsets",
    "deployments",
    "deployments/scale",
    "ingresses",
    "networkpolicies",
    "replicasets",
    "replicasets/scale",
    "replicationcontrollers/scale",
];
