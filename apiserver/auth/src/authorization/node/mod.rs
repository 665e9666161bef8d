//! The node authorizer: an agent reads what its own pods use, and no more.
//!
//! Most of what nodes do is the same for all (the role `system:node`). Secrets, ConfigMaps,
//! ServiceAccounts and storage objects depend on the pods that are bound to the node, as the watch
//! cache has them. The NodeRestriction plugin limits what an agent may write.
//!
//! Unlike upstream's kubelet, our agent lists all nodes (for routes between them) and all pods (for
//! network policies).

mod gateway;
mod storage;
mod uses;

use std::sync::Arc;

use apiserver_cache::{Cache, Entry};
use apiserver_registry::{Kind, Registry};
use apiserver_validation::pods::is_mirror;
use keelson_objects::virtual_ips::{POOLS_NAME, POOLS_NAMESPACE};
use keelson_volumes::storage::snapshots;
use uses::Use;

use super::components::with_discovery;
use super::{Decision, Rule, policy};
use crate::request_info::{Attributes, RequestInfo};

const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";
const NODE_NAME_FIELD: &str = "spec.nodeName";
/// The ConfigMaps that the proxy or the agent of every node follows.
const CONFIG_MAPS: [(&str, &str); 3] = [
    (POOLS_NAMESPACE, POOLS_NAME),
    ("kube-system", "coredns-custom"),
    ("kube-system", "keelson-images"),
];

/// Authorizes the requests of node agents, limiting each to the objects that its own pods use.
pub(super) struct NodeAuthorizer {
    cache: Arc<Cache>,
    pods: Arc<Kind>,
    /// The PersistentVolume kind, or `None` if it is not served.
    volumes: Option<Arc<Kind>>,
    attachments: Option<Arc<Kind>>,
    rules: Vec<Rule>,
}

/// `Ok` if a request is allowed, or else the reason for the error message.
type Permission = Result<(), String>;

impl NodeAuthorizer {
    /// Creates the authorizer, or returns `None` if the registry does not serve pods.
    pub fn new(registry: &Registry, cache: Arc<Cache>) -> Option<NodeAuthorizer> {
        let pods = registry.served_resource("", "pods")?;
        let volumes = registry.served_resource("", "persistentvolumes");
        let attachments = registry.served_resource("storage.k8s.io", "volumeattachments");
        let role = policy::cluster_roles().find(|role| role.name == policy::NODE)?;
        Some(NodeAuthorizer {
            cache,
            pods,
            volumes,
            attachments,
            rules: with_discovery(role.rules()),
        })
    }

    /// Decides a node's request, and allows nothing for other users. `info` has the selectors of a
    /// list or a watch.
    pub fn authorize(&self, request: &Attributes<'_>, info: &RequestInfo<'_>) -> Decision {
        let Some(node) = request.user.node() else {
            return Decision::Denied(String::new());
        };
        self.permit(request, info, node)
            .map_or_else(Decision::Denied, |()| Decision::Allowed)
    }

    /// Applies the rule for the requested resource, or the `system:node` role if the resource has
    /// no rule of its own.
    fn permit(&self, request: &Attributes<'_>, info: &RequestInfo<'_>, node: &str) -> Permission {
        // An empty node name would match every pod that is not scheduled yet.
        if node.is_empty() {
            return Err(format!("unknown node for user {:?}", request.user.name));
        }
        match (request.group, request.resource) {
            ("", "secrets") if gateway::watches_copies(request, info.label_selector) => Ok(()),
            ("", "secrets") => self.permit_secret(request, node),
            ("", "configmaps")
                if is_read(request.verb)
                    && CONFIG_MAPS.contains(&(request.namespace, request.name)) =>
            {
                Ok(())
            }
            ("", "configmaps") => self.permit_read(request, node, Use::ConfigMap),
            ("", "persistentvolumeclaims") if request.subresource == "status" => {
                self.permit_claim_status(request, node)
            }
            ("", "persistentvolumeclaims") => self.permit_read(request, node, Use::Claim),
            ("", "persistentvolumes") => self.permit_volume(request, info.label_selector, node),
            ("", "serviceaccounts") => self.permit_account(request, node),
            ("certificates.k8s.io", "podcertificaterequests") => {
                permit_certificate_requests(request, info.field_selector, node)
            }
            ("coordination.k8s.io", "leases") => permit_lease(request, node),
            ("resource.k8s.io", "resourceclaims") if request.verb == "get" => {
                self.permit_read(request, node, Use::ResourceClaim)
            }
            ("resource.k8s.io", "resourceslices") => {
                permit_slices(request, info.field_selector, node)
            }
            (snapshots::GROUP, "volumesnapshotcontents") => {
                self.permit_snapshot_content(request, info.label_selector, node)
            }
            ("storage.k8s.io", "csinodes") => storage::permit_csi_node(request, node),
            ("storage.k8s.io", "volumeattachments") => self.permit_attachment(request, node),
            _ if self.rules.iter().any(|rule| rule.allows(request)) => Ok(()),
            _ => Err(String::new()),
        }
    }

    /// Allows a node to read one named, namespaced object if one of its pods uses it.
    fn permit_read(&self, request: &Attributes<'_>, node: &str, used: Use) -> Permission {
        if !is_read(request.verb) {
            return Err("can only read resources of this type".to_owned());
        }
        if !request.subresource.is_empty() {
            return Err("cannot read subresource".to_owned());
        }
        if request.namespace.is_empty() {
            return Err("can only read namespaced object of this type".to_owned());
        }
        self.permit_if_used(request, node, request.namespace, used, request.name)
    }

    /// Allows a node to get the ServiceAccount of one of its pods, or to create a token for it.
    fn permit_account(&self, request: &Attributes<'_>, node: &str) -> Permission {
        match (request.verb, request.subresource) {
            ("create", "token") | ("get", "") => self.permit_if_used(
                request,
                node,
                request.namespace,
                Use::ServiceAccount,
                request.name,
            ),
            (_, "token") => {
                Err("can only create tokens for individual service accounts".to_owned())
            }
            _ => Err(
                "can only get individual service accounts, or create tokens for them".to_owned(),
            ),
        }
    }

    /// Allows the request if a pod on `node` uses the object `namespace`/`name` of the kind `used`.
    fn permit_if_used(
        &self,
        request: &Attributes<'_>,
        node: &str,
        namespace: &str,
        used: Use,
        name: &str,
    ) -> Permission {
        if request.name.is_empty() {
            return Err("No Object name found".to_owned());
        }
        let pods = self.cache.snapshot(&self.pods);
        let is_used = !name.is_empty()
            && !namespace.is_empty()
            && pods
                .in_namespace(namespace)
                .any(|pod| self.runs_on(pod, node) && is_used_by(pod, used, name));
        if is_used {
            Ok(())
        } else {
            Err(no_relationship_message(node))
        }
    }

    fn runs_on(&self, pod: &Entry, node: &str) -> bool {
        pod.field(&self.pods, NODE_NAME_FIELD) == Some(node)
    }
}

fn no_relationship_message(node: &str) -> String {
    format!("no relationship found between node '{node}' and this object")
}

fn is_read(verb: &str) -> bool {
    matches!(verb, "get" | "list" | "watch")
}

/// Returns true if the pod refers to the object `name` of the kind `used`. Mirror pods do not
/// count.
fn is_used_by(pod: &Entry, used: Use, name: &str) -> bool {
    // Most pods do not contain the name at all, and need not be parsed.
    let mentions = || {
        pod.to_json()
            .windows(name.len())
            .any(|window| window == name.as_bytes())
    };
    let by_name = |pod: serde_json::Value| {
        // An agent makes mirror pods itself, so they give it no rights.
        !is_mirror(&pod) && used.is_by(&pod, name)
    };
    // An ephemeral volume's claim is named after the pod and the volume, so its name does not
    // appear in the pod.
    (used == Use::Claim || mentions()) && pod.value().is_ok_and(by_name)
}

/// Allows a node to list, watch and delete its own ResourceSlices, selected by node name. Drivers
/// publish slices with their own identity, and the agent only removes the slices of a driver that
/// is gone.
fn permit_slices(request: &Attributes<'_>, field_selector: &str, node: &str) -> Permission {
    let is_own = selects_node(field_selector, node);
    match request.verb {
        "list" | "watch" | "deletecollection" if is_own && request.subresource.is_empty() => Ok(()),
        _ => Err(
            "can only list/watch/deletecollection resourceslices with nodeName field selector"
                .to_owned(),
        ),
    }
}

/// Allows a node to follow its own PodCertificateRequests, and to create any: NodeRestriction
/// checks the body.
fn permit_certificate_requests(
    request: &Attributes<'_>,
    field_selector: &str,
    node: &str,
) -> Permission {
    match (request.verb, request.subresource) {
        ("create", "") => Ok(()),
        ("list" | "watch", "") if selects_node(field_selector, node) => Ok(()),
        _ => Err("can only create podcertificaterequests, or list/watch them with nodeName field selector".to_owned()),
    }
}

fn selects_node(field_selector: &str, node: &str) -> bool {
    keelson_objects::selector::field::parse(field_selector)
        .is_ok_and(|selector| selector.required(NODE_NAME_FIELD) == Some(node))
}

/// Allows a node to manage its own heartbeat Lease.
fn permit_lease(request: &Attributes<'_>, node: &str) -> Permission {
    if !matches!(
        request.verb,
        "get" | "create" | "update" | "patch" | "delete"
    ) {
        return Err("can only get, create, update, patch, or delete a node lease".to_owned());
    }
    if request.namespace != NODE_LEASE_NAMESPACE {
        return Err(format!(
            "can only access leases in the {NODE_LEASE_NAMESPACE:?} system namespace"
        ));
    }
    // The name of a new Lease is in the body, so admission checks it.
    if request.verb != "create" && request.name != node {
        return Err(
            "can only access node lease with the same name as the requesting node".to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use apiserver_registry::user::User;

    use super::*;

    #[test]
    fn an_agent_has_its_own_lease() {
        let user = User::new("system:node:a", &["system:nodes"]);
        let ask = |verb, namespace, name| Attributes {
            user: &user,
            verb,
            group: "coordination.k8s.io",
            resource: "leases",
            subresource: "",
            namespace,
            name,
            path: "",
        };
        let table = [
            (ask("update", NODE_LEASE_NAMESPACE, "a"), true),
            (ask("create", NODE_LEASE_NAMESPACE, ""), true),
            (ask("update", NODE_LEASE_NAMESPACE, "b"), false),
            (ask("update", "default", "a"), false),
            (ask("list", NODE_LEASE_NAMESPACE, ""), false),
        ];
        for (request, expected) in table {
            assert_eq!(permit_lease(&request, "a").is_ok(), expected, "{request:?}");
        }
    }
}
