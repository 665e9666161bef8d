//! Roles for what runs in a cluster, and for everybody who is authenticated, or nobody.

use super::{ALL, Permission, READ, RoleTable, WRITE, allow, paths, role};

const EVENT_VERBS: &[&str] = &["create", "patch", "update"];
const CERTIFICATES_GROUP: &[&str] = &["certificates.k8s.io"];
const PUBLIC_PATHS: &[&str] = &["/healthz", "/livez", "/readyz", "/version", "/version/"];

/// The default `system:` ClusterRoles.
pub(super) const ROLES: &[RoleTable] = &[
    role("system:public-info-viewer", &[paths(PUBLIC_PATHS)]),
    role(
        "system:discovery",
        &[paths(&[
            "/api",
            "/api/*",
            "/apis",
            "/apis/*",
            "/healthz",
            "/livez",
            "/openapi",
            "/openapi/*",
            "/readyz",
            "/version",
            "/version/",
        ])],
    ),
    role(
        "system:basic-user",
        &[
            allow(
                &["authorization.k8s.io"],
                &["selfsubjectaccessreviews", "selfsubjectrulesreviews"],
                &["create"],
            ),
            allow(
                &["authentication.k8s.io"],
                &["selfsubjectreviews"],
                &["create"],
            ),
        ],
    ),
    role(
        "system:monitoring",
        &[
            paths(&[
                "/healthz",
                "/healthz/*",
                "/livez",
                "/livez/*",
                "/metrics",
                "/metrics/slis",
                "/readyz",
                "/readyz/*",
            ]),
            allow(&[""], &["nodes/metrics"], &["get"]),
        ],
    ),
    role(
        "system:service-account-issuer-discovery",
        &[paths(&[
            "/.well-known/openid-configuration",
            "/.well-known/openid-configuration/",
            "/openid/v1/jwks",
            "/openid/v1/jwks/",
        ])],
    ),
    role(
        "system:auth-delegator",
        &[
            allow(&["authentication.k8s.io"], &["tokenreviews"], &["create"]),
            allow(
                &["authorization.k8s.io"],
                &["subjectaccessreviews"],
                &["create"],
            ),
        ],
    ),
    // Upstream gives each controller a role of its own; together they cover about everything, and
    // here one process is all of them.
    role(
        "system:cluster-trust-bundle-discovery",
        &[allow(
            &["certificates.k8s.io"],
            &["clustertrustbundles"],
            READ,
        )],
    ),
    role("system:kube-controller-manager", &[allow(ALL, ALL, ALL)]),
    role("system:kube-scheduler", SCHEDULER),
    role("system:node", NODE),
    role(
        "system:node-proxier",
        &[
            allow(&[""], &["endpoints", "services"], &["list", "watch"]),
            allow(&[""], &["nodes"], READ),
            allow(&["", "events.k8s.io"], &["events"], EVENT_VERBS),
            allow(
                &["discovery.k8s.io"],
                &["endpointslices"],
                &["list", "watch"],
            ),
            allow(
                &["networking.k8s.io"],
                &["servicecidrs"],
                &["list", "watch"],
            ),
        ],
    ),
    role(
        "system:kube-dns",
        &[
            allow(&[""], &["endpoints", "services"], &["list", "watch"]),
            allow(
                &["discovery.k8s.io"],
                &["endpointslices"],
                &["list", "watch"],
            ),
        ],
    ),
    role(
        "system:persistent-volume-provisioner",
        &[
            allow(
                &[""],
                &["persistentvolumes"],
                &["create", "delete", "get", "list", "watch"],
            ),
            allow(
                &[""],
                &["persistentvolumeclaims"],
                &["get", "list", "update", "watch"],
            ),
            allow(&["storage.k8s.io"], &["storageclasses"], READ),
            allow(&[""], &["events"], &["create", "patch", "update", "watch"]),
            allow(&["events.k8s.io"], &["events"], EVENT_VERBS),
        ],
    ),
    role(
        "system:volume-scheduler",
        &[
            allow(
                &[""],
                &["persistentvolumeclaims", "persistentvolumes"],
                &["get", "list", "patch", "update", "watch"],
            ),
            allow(&["storage.k8s.io"], &["storageclasses"], READ),
        ],
    ),
    role(
        "system:heapster",
        &[
            allow(&[""], &["events", "namespaces", "nodes", "pods"], READ),
            allow(&["extensions"], &["deployments"], READ),
        ],
    ),
    role(
        "system:kube-aggregator",
        &[allow(&[""], &["endpoints", "services"], READ)],
    ),
    role(
        "system:kubelet-api-admin",
        &[
            allow(&[""], &["nodes"], &["get", "list", "proxy", "watch"]),
            allow(
                &[""],
                &[
                    "nodes/configz",
                    "nodes/healthz",
                    "nodes/log",
                    "nodes/metrics",
                    "nodes/pods",
                    "nodes/proxy",
                    "nodes/stats",
                ],
                ALL,
            ),
        ],
    ),
    role(
        "system:node-problem-detector",
        &[
            allow(&[""], &["nodes"], &["get"]),
            allow(&[""], &["nodes/status"], &["patch"]),
            allow(&["", "events.k8s.io"], &["events"], EVENT_VERBS),
        ],
    ),
    role(
        "system:node-bootstrapper",
        &[allow(
            CERTIFICATES_GROUP,
            &["certificatesigningrequests"],
            &["create", "get", "list", "watch"],
        )],
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        &[allow(
            CERTIFICATES_GROUP,
            &["certificatesigningrequests/nodeclient"],
            &["create"],
        )],
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        &[allow(
            CERTIFICATES_GROUP,
            &["certificatesigningrequests/selfnodeclient"],
            &["create"],
        )],
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        &[approve(&["kubernetes.io/kube-apiserver-client"])],
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        &[approve(&["kubernetes.io/kube-apiserver-client-kubelet"])],
    ),
    role(
        "system:certificates.k8s.io:kubelet-serving-approver",
        &[approve(&["kubernetes.io/kubelet-serving"])],
    ),
    role(
        "system:certificates.k8s.io:legacy-unknown-approver",
        &[approve(&["kubernetes.io/legacy-unknown"])],
    ),
];

/// Allows approving CertificateSigningRequests for these signers.
const fn approve(signers: &'static [&'static str]) -> Permission {
    Permission {
        names: signers,
        ..allow(CERTIFICATES_GROUP, &["signers"], &["approve"])
    }
}

/// The rules of `system:kube-scheduler`.
const SCHEDULER: &[Permission] = &[
    allow(&["", "events.k8s.io"], &["events"], EVENT_VERBS),
    allow(
        &["coordination.k8s.io"],
        &["leases"],
        &["create", "get", "list", "patch", "update", "watch"],
    ),
    allow(&[""], &["bindings", "pods/binding"], &["create"]),
    allow(&[""], &["pods/status"], &["patch", "update"]),
    allow(&[""], &["pods"], &["delete", "get", "list", "watch"]),
    allow(&["policy"], &["poddisruptionbudgets"], READ),
    allow(&["apps"], &["replicasets", "statefulsets"], READ),
    allow(&["scheduling.k8s.io"], &["priorityclasses"], READ),
    allow(
        &["storage.k8s.io"],
        &[
            "csidrivers",
            "csinodes",
            "csistoragecapacities",
            "storageclasses",
            "volumeattachments",
        ],
        READ,
    ),
    allow(
        &[""],
        &["persistentvolumeclaims", "persistentvolumes"],
        &["get", "list", "patch", "update", "watch"],
    ),
    allow(
        &[""],
        &[
            "configmaps",
            "namespaces",
            "nodes",
            "replicationcontrollers",
            "services",
        ],
        READ,
    ),
    // The rest lets an upstream kube-scheduler run as a second scheduler under this role.
    allow(&[""], &["pods/finalizers"], &["update"]),
    allow(&["extensions"], &["replicasets"], READ),
    allow(&["authentication.k8s.io"], &["tokenreviews"], &["create"]),
    allow(
        &["authorization.k8s.io"],
        &["subjectaccessreviews"],
        &["create"],
    ),
    allow(&["coordination.k8s.io"], &["leasecandidates"], READ),
    allow(&["coordination.k8s.io"], &["leasecandidates"], WRITE),
    allow(
        &["resource.k8s.io"],
        &["deviceclasses", "devicetaintrules", "resourceslices"],
        READ,
    ),
    allow(
        &["resource.k8s.io"],
        &["resourceclaims"],
        &["create", "delete"],
    ),
    allow(
        &["resource.k8s.io"],
        &["resourceclaims", "resourceclaims/status"],
        &["get", "list", "patch", "update", "watch"],
    ),
];

/// The rules of `system:node`, which the agent and the node's proxy share. The Node authorizer
/// grants Secrets and the like by pod.
const NODE: &[Permission] = &[
    allow(
        &[""],
        &["nodes"],
        &["create", "get", "list", "patch", "update", "watch"],
    ),
    allow(&[""], &["nodes/status"], &["get", "patch", "update"]),
    allow(
        &[""],
        &["pods"],
        &["create", "delete", "get", "list", "watch"],
    ),
    allow(&[""], &["pods/status"], &["get", "patch", "update"]),
    allow(&[""], &["pods/eviction"], &["create"]),
    allow(
        &[""],
        &["endpoints", "namespaces", "persistentvolumes", "services"],
        READ,
    ),
    allow(&["discovery.k8s.io"], &["endpointslices"], READ),
    allow(
        &["networking.k8s.io"],
        &["networkpolicies", "servicecidrs"],
        READ,
    ),
    allow(
        &["networking.k8s.io"],
        &["ingressclasses", "ingresses"],
        READ,
    ),
    allow(
        &["gateway.networking.k8s.io"],
        &[
            "backendtlspolicies",
            "gatewayclasses",
            "gateways",
            "listenersets",
            "referencegrants",
        ],
        READ,
    ),
    allow(
        &["gateway.networking.k8s.io"],
        &[
            "grpcroutes",
            "httproutes",
            "tcproutes",
            "tlsroutes",
            "udproutes",
        ],
        READ,
    ),
    allow(&["", "events.k8s.io"], &["events"], EVENT_VERBS),
    allow(&["node.k8s.io"], &["runtimeclasses"], READ),
    allow(&["certificates.k8s.io"], &["clustertrustbundles"], READ),
    allow(
        &["storage.k8s.io"],
        &[
            "csidrivers",
            "csinodes",
            "storageclasses",
            "volumeattachments",
        ],
        READ,
    ),
    allow(&["authentication.k8s.io"], &["tokenreviews"], &["create"]),
    allow(
        &["authorization.k8s.io"],
        &["localsubjectaccessreviews", "subjectaccessreviews"],
        &["create"],
    ),
];
