//! The node authorizer: an agent reads what its own pods use, and no more.
//!
//! Most of what nodes do is the same for all (the role `system:node`). Secrets, ConfigMaps, ServiceAccounts and storage objects
//! depend on the pods that are bound to the node, as the watch cache has them. The NodeRestriction plugin limits what an agent
//! may write.
//!
//! Unlike upstream's kubelet, our agent lists all nodes (for routes between them) and all pods (for network policies).

mod gateway;
mod storage;
mod uses;

use std::sync::Arc;

use keelson_objects::virtual_ips::{POOLS_NAME, POOLS_NAMESPACE};

use super::{Attributes, Decision, Rule, components::with_discovery, policy};
use crate::{
    cache::{Cache, Entry},
    pods::is_mirror,
    registry::{Kind, Registry},
    request_info::RequestInfo,
};
use uses::Use;

const LEASES: &str = "kube-node-lease";
const NODE_NAME: &str = "spec.nodeName";

pub(super) struct NodeAuthorizer {
    cache: Arc<Cache>,
    pods: Arc<Kind>,
    /// None while the kind is not served.
    volumes: Option<Arc<Kind>>,
    attachments: Option<Arc<Kind>>,
    rules: Vec<Rule>,
}

/// The error is the reason for the message.
type Permission = Result<(), String>;

impl NodeAuthorizer {
    /// None: there are no pods here.
    pub fn new(registry: &Registry, cache: Arc<Cache>) -> Option<NodeAuthorizer> {
        let pods = registry.served_resource("", "pods")?;
        let volumes = registry.served_resource("", "persistentvolumes");
        let attachments = registry.served_resource("storage.k8s.io", "volumeattachments");
        let role = policy::cluster_roles().find(|role| role.name == policy::NODE)?;
        Some(NodeAuthorizer { cache, pods, volumes, attachments, rules: with_discovery(role.rules()) })
    }

    /// `info` has the selectors of a list or a watch.
    pub fn authorize(&self, asked: &Attributes<'_>, info: &RequestInfo<'_>) -> Decision {
        let Some(node) = asked.user.node() else { return Decision::Denied(String::new()) };
        self.permit(asked, info, node).map_or_else(Decision::Denied, |()| Decision::Allowed)
    }

    fn permit(&self, asked: &Attributes<'_>, info: &RequestInfo<'_>, node: &str) -> Permission {
        // It would own every pod that is not scheduled yet.
        if node.is_empty() {
            return Err(format!("unknown node for user {:?}", asked.user.name));
        }
        match (asked.group, asked.resource) {
            ("", "secrets") if gateway::watches_copies(asked, info.label_selector) => Ok(()),
            ("", "secrets") => self.permit_secret(asked, node),
            ("", "configmaps")
                if is_read(asked.verb) && (asked.namespace, asked.name) == (POOLS_NAMESPACE, POOLS_NAME) =>
            {
                Ok(())
            }
            ("", "configmaps") => self.permit_read(asked, node, Use::ConfigMap),
            ("", "persistentvolumeclaims") if asked.subresource == "status" => self.permit_claim_status(asked, node),
            ("", "persistentvolumeclaims") => self.permit_read(asked, node, Use::Claim),
            ("", "persistentvolumes") => self.permit_volume(asked, info.label_selector, node),
            ("", "serviceaccounts") => self.permit_account(asked, node),
            ("coordination.k8s.io", "leases") => permit_lease(asked, node),
            ("resource.k8s.io", "resourceclaims") if asked.verb == "get" => {
                self.permit_read(asked, node, Use::ResourceClaim)
            }
            ("resource.k8s.io", "resourceslices") => permit_slices(asked, info.field_selector, node),
            ("storage.k8s.io", "csinodes") => storage::permit_csi_node(asked, node),
            ("storage.k8s.io", "volumeattachments") => self.permit_attachment(asked, node),
            _ if self.rules.iter().any(|rule| rule.allows(asked)) => Ok(()),
            _ => Err(String::new()),
        }
    }

    fn permit_read(&self, asked: &Attributes<'_>, node: &str, used: Use) -> Permission {
        if !is_read(asked.verb) {
            return Err("can only read resources of this type".to_owned());
        }
        if !asked.subresource.is_empty() {
            return Err("cannot read subresource".to_owned());
        }
        if asked.namespace.is_empty() {
            return Err("can only read namespaced object of this type".to_owned());
        }
        self.related(asked, node, asked.namespace, used, asked.name)
    }

    fn permit_account(&self, asked: &Attributes<'_>, node: &str) -> Permission {
        match (asked.verb, asked.subresource) {
            ("create", "token") | ("get", "") => {
                self.related(asked, node, asked.namespace, Use::ServiceAccount, asked.name)
            }
            (_, "token") => Err("can only create tokens for individual service accounts".to_owned()),
            _ => Err("can only get individual service accounts, or create tokens for them".to_owned()),
        }
    }

    fn related(&self, asked: &Attributes<'_>, node: &str, namespace: &str, used: Use, name: &str) -> Permission {
        if asked.name.is_empty() {
            return Err("No Object name found".to_owned());
        }
        let pods = self.cache.snapshot(&self.pods);
        let is_used = !name.is_empty()
            && !namespace.is_empty()
            && pods.in_namespace(namespace).any(|pod| self.runs_on(pod, node) && is_used_by(pod, used, name));
        if is_used { Ok(()) } else { Err(unrelated(node)) }
    }

    fn runs_on(&self, pod: &Entry, node: &str) -> bool {
        pod.field(&self.pods, NODE_NAME) == Some(node)
    }
}

fn unrelated(node: &str) -> String {
    format!("no relationship found between node '{node}' and this object")
}

fn is_read(verb: &str) -> bool {
    matches!(verb, "get" | "list" | "watch")
}

fn is_used_by(pod: &Entry, used: Use, name: &str) -> bool {
    // Most pods do not even mention it, and need not be parsed.
    let mentions = || pod.to_json().windows(name.len()).any(|window| window == name.as_bytes());
    let by_name = |pod: serde_json::Value| {
        // An agent makes mirror pods itself, so they give it no rights.
        !is_mirror(&pod) && used.is_by(&pod, name)
    };
    // The claim of an ephemeral volume is called after pod and volume.
    (used == Use::Claim || mentions()) && pod.value().is_ok_and(by_name)
}

/// Drivers publish ResourceSlices with their own identity. The agent removes those of its node whose driver has gone.
fn permit_slices(asked: &Attributes<'_>, field_selector: &str, node: &str) -> Permission {
    let selector = keelson_objects::selector::field::parse(field_selector).ok();
    let is_own = selector.is_some_and(|selector| selector.required(NODE_NAME) == Some(node));
    match asked.verb {
        "list" | "watch" | "deletecollection" if is_own && asked.subresource.is_empty() => Ok(()),
        _ => Err("can only list/watch/deletecollection resourceslices with nodeName field selector".to_owned()),
    }
}

fn permit_lease(asked: &Attributes<'_>, node: &str) -> Permission {
    if !matches!(asked.verb, "get" | "create" | "update" | "patch" | "delete") {
        return Err("can only get, create, update, patch, or delete a node lease".to_owned());
    }
    if asked.namespace != LEASES {
        return Err(format!("can only access leases in the {LEASES:?} system namespace"));
    }
    // The name of a new one is not known before its body is read: that is for admission.
    if asked.verb != "create" && asked.name != node {
        return Err("can only access node lease with the same name as the requesting node".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user::User;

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
            (ask("update", LEASES, "a"), true),
            (ask("create", LEASES, ""), true),
            (ask("update", LEASES, "b"), false),
            (ask("update", "default", "a"), false),
            (ask("list", LEASES, ""), false),
        ];
        for (asked, expected) in table {
            assert_eq!(permit_lease(&asked, "a").is_ok(), expected, "{asked:?}");
        }
    }
}
