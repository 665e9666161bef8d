//! The node authorizer: an agent reads what its own pods use, and no more.
//!
//! Most of what nodes do is the same for all (the role `system:node`). Secrets, ConfigMaps, claims and service accounts are
//! judged by the pods that are bound to the node, as the watch cache has them. What an agent may change of nodes and pods is the
//! NodeRestriction plugin's to say.
//!
//! Other than upstream's agents, ours list all nodes (routes between them), all pods (network policies) and volumes (those
//! whose directories are to go).

mod storage;
mod uses;

use std::sync::Arc;

use keelson_objects::storage::directories;

use super::{Attributes, Authorizer, Decision, Rights, Rule, policy};
use crate::{
    cache::{Cache, Entry},
    fields::Fields,
    kinds::pod::annotations::MIRROR,
    registry::{Kind, Registry},
    user::User,
};
use uses::Use;

const LEASES: &str = "kube-node-lease";
const NODE_NAME: &str = "spec.nodeName";

pub(super) struct NodeAuthorizer {
    cache: Arc<Cache>,
    pods: Arc<Kind>,
    /// None while the kind is not served.
    volumes: Option<Arc<Kind>>,
    rules: Vec<Rule>,
}

/// Why not, for the message.
type Verdict = Result<(), String>;

impl NodeAuthorizer {
    /// None: there are no pods here.
    pub fn new(registry: &Registry, cache: Arc<Cache>) -> Option<NodeAuthorizer> {
        let pods = registry.served_resource("", "pods")?;
        let volumes = registry.served_resource("", "persistentvolumes");
        let role = policy::cluster_roles().find(|role| role.name == policy::NODE)?;
        Some(NodeAuthorizer { cache, pods, volumes, rules: role.rules() })
    }

    fn judge(&self, asked: &Attributes<'_>, node: &str) -> Verdict {
        match (asked.group, asked.resource) {
            ("", "secrets") => self.judge_secret(asked, node),
            ("", "persistentvolumeclaims") if asked.subresource == "status" => self.judge_claim_status(asked, node),
            ("storage.k8s.io", "csinodes") if !is_read(asked.verb) => storage::judge_csi_node(asked, node),
            ("", "configmaps") => self.judge_read(asked, node, Use::ConfigMap),
            ("", "persistentvolumeclaims") => self.judge_read(asked, node, Use::Claim),
            ("", "persistentvolumes") if !is_read(asked.verb) => self.judge_volume(asked, node),
            ("", "serviceaccounts") => self.judge_account(asked, node),
            ("coordination.k8s.io", "leases") => judge_lease(asked, node),
            _ if self.rules.iter().any(|rule| rule.allows(asked)) => Ok(()),
            _ => Err(String::new()),
        }
    }

    fn judge_read(&self, asked: &Attributes<'_>, node: &str, used: Use) -> Verdict {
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

    /// An agent says of volumes on its own disk that their directories are gone. How is for the NodeRestriction plugin.
    fn judge_volume(&self, asked: &Attributes<'_>, node: &str) -> Verdict {
        let volume = self.volumes.as_ref().and_then(|kind| self.cache.get(kind, "", asked.name));
        let volume = volume.and_then(|volume| volume.value().ok()).unwrap_or_default();
        let is_its_own = volume.at(&["metadata", "labels"]).text(directories::NODE) == node;
        match asked.verb == "patch" && asked.subresource.is_empty() && is_its_own {
            true => Ok(()),
            false => Err("can only patch volumes that are directories of the node".to_owned()),
        }
    }

    fn judge_account(&self, asked: &Attributes<'_>, node: &str) -> Verdict {
        match (asked.verb, asked.subresource) {
            ("create", "token") | ("get", "") => {
                self.related(asked, node, asked.namespace, Use::ServiceAccount, asked.name)
            }
            (_, "token") => Err("can only create tokens for individual service accounts".to_owned()),
            _ => Err("can only get individual service accounts, or create tokens for them".to_owned()),
        }
    }

    fn related(&self, asked: &Attributes<'_>, node: &str, namespace: &str, used: Use, name: &str) -> Verdict {
        if asked.name.is_empty() {
            return Err("No Object name found".to_owned());
        }
        let pods = self.cache.snapshot(&self.pods);
        let is_used = !name.is_empty()
            && !namespace.is_empty()
            && pods.in_namespace(namespace).any(|pod| self.runs_on(pod, node) && is_used_by(pod, used, name));
        if is_used { Ok(()) } else { Err(format!("no relationship found between node '{node}' and this object")) }
    }

    fn runs_on(&self, pod: &Entry, node: &str) -> bool {
        pod.field(&self.pods, NODE_NAME) == Some(node)
    }
}

fn is_read(verb: &str) -> bool {
    matches!(verb, "get" | "list" | "watch")
}

fn is_used_by(pod: &Entry, used: Use, name: &str) -> bool {
    // Most pods do not even mention it, and need not be parsed.
    let mentions = || pod.json().windows(name.len()).any(|window| window == name.as_bytes());
    let by_name = |pod: serde_json::Value| {
        // An agent makes mirror pods itself, so they give it no rights.
        !pod.at(&["metadata", "annotations"]).present(MIRROR) && used.is_by(&pod, name)
    };
    // The claim of an ephemeral volume is called after pod and volume.
    (used == Use::Claim || mentions()) && pod.value().is_ok_and(by_name)
}

fn judge_lease(asked: &Attributes<'_>, node: &str) -> Verdict {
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

impl Authorizer for NodeAuthorizer {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        let Some(node) = attributes.user.node() else { return Decision::Denied(String::new()) };
        match self.judge(attributes, node) {
            Ok(()) => Decision::Allowed,
            Err(reason) => Decision::Denied(reason),
        }
    }

    fn rights(&self, user: &User, _namespace: &str) -> Rights {
        if user.node().is_none() {
            return Rights::default();
        }
        let problem = "node authorizer does not support user rule resolution".to_owned();
        Rights { rules: Vec::new(), problems: vec![problem], is_incomplete: true }
    }
}

#[cfg(test)]
mod tests {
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
            (ask("update", LEASES, "a"), true),
            (ask("create", LEASES, ""), true),
            (ask("update", LEASES, "b"), false),
            (ask("update", "default", "a"), false),
            (ask("list", LEASES, ""), false),
        ];
        for (asked, expected) in table {
            assert_eq!(judge_lease(&asked, "a").is_ok(), expected, "{asked:?}");
        }
    }
}
