//! The admission plugins, under upstream's names and in upstream's order.
//!
//! Each is a small rule about one thing; what they share of the cluster they read from the watch cache.

mod asked;
mod certificate_approval;
mod certificate_signing;
mod certificate_subject_restriction;
mod default_ingress_class;
mod default_storage_class;
mod default_toleration_seconds;
pub(crate) mod flags;
mod limit_ranger;
pub mod matching;
mod mutating_admission_policy;
mod mutating_admission_webhook;
mod namespace_lifecycle;
mod node_restriction;
mod persistent_volume_claim_resize;
mod pod_security;
mod pod_topology_labels;
mod policies;
mod priority;
mod resource_quota;
mod role_escalation;
mod runtime_class;
mod seen;
mod service_account;
mod storage_object_in_use_protection;
mod taint_nodes_by_condition;
mod validating_admission_policy;
mod validating_admission_webhook;
mod webhooks;

use std::{cmp::Reverse, sync::Arc};

use keelson_objects::{
    meta,
    status::{GroupResource, StatusError},
};
use serde_json::Value;

use crate::pipeline::{Attributes, Chain, Plugin};
use crate::settings::Settings;

/// Upstream's order, with those that this server lacks: one more finds its place by its name.
const ORDER: &[&str] = &[
    "AlwaysAdmit",
    "NamespaceAutoProvision",
    "NamespaceLifecycle",
    "NamespaceExists",
    "LimitPodHardAntiAffinityTopology",
    "LimitRanger",
    "ServiceAccount",
    "NodeRestriction",
    "TaintNodesByCondition",
    "AlwaysPullImages",
    "ImagePolicyWebhook",
    "PodSecurity",
    "PodNodeSelector",
    "Priority",
    "DefaultTolerationSeconds",
    "PodTolerationRestriction",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "DefaultStorageClass",
    "StorageObjectInUseProtection",
    "OwnerReferencesPermissionEnforcement",
    "PersistentVolumeClaimResize",
    "RuntimeClass",
    "CertificateApproval",
    "CertificateSigning",
    "ClusterTrustBundleAttest",
    "CertificateSubjectRestriction",
    "DefaultIngressClass",
    "DenyServiceExternalIPs",
    "PodTopologyLabels",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
    "ResourceQuota",
    // Upstream judges this where roles are stored.
    "RoleEscalation",
    "AlwaysDeny",
];

/// The plugin of each module above, in the order in which they run; the build script lists them.
pub fn chain() -> Chain {
    let mut plugins: Vec<Arc<dyn Plugin>> = include!(concat!(env!("OUT_DIR"), "/plugins.rs"));
    plugins.sort_by_key(|plugin| ORDER.iter().position(|name| *name == plugin.name()));
    Chain::new(plugins)
}

pub(crate) fn configured_chain(_config: flags::Config) -> Chain {
    chain()
}

/// The [`chain`]: no setting changes it.
pub fn default_chain(_settings: &Settings) -> Chain {
    chain()
}

/// `pods "web" is forbidden: <why>`. Of an object without a name it tells what the name will begin with.
fn forbidden(attributes: &Attributes<'_>, why: impl std::fmt::Display) -> StatusError {
    let resource = GroupResource::new(&attributes.kind.group, &attributes.kind.resource);
    let name = [attributes.name, meta::name(attributes.object), meta::generate_name(attributes.object), "Unknown"];
    let name = name.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
    StatusError::forbidden(&resource, name, why)
}

/// The name of the one that counts where several classes are marked as the default.
fn youngest<'a>(classes: impl Iterator<Item = &'a Value>) -> Option<&'a str> {
    classes.map(|class| (Reverse(meta::creation_timestamp(class)), meta::name(class))).min().map(|(_, name)| name)
}

fn is_namespace(kind: &crate::registry::Kind) -> bool {
    kind.group.is_empty() && kind.resource == "namespaces"
}

fn is_pod(kind: &crate::registry::Kind) -> bool {
    kind.group.is_empty() && kind.resource == "pods"
}

fn is_claim(kind: &crate::registry::Kind) -> bool {
    kind.group.is_empty() && kind.resource == "persistentvolumeclaims"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_plugin_has_a_place_in_the_order() {
        let plugins: Vec<Arc<dyn Plugin>> = include!(concat!(env!("OUT_DIR"), "/plugins.rs"));
        assert!(plugins.len() >= 7);
        for plugin in plugins {
            assert!(ORDER.contains(&plugin.name()), "{}", plugin.name());
        }
    }
}
