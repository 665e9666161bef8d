//! The admission plugins, one module each. `registration.rs` lists them, and `flags.rs` makes the
//! chain from that list.
//!
//! Each is a small rule about one thing; what they need of the cluster they read from the watch
//! cache.

#![forbid(unsafe_code)]

mod always_deny;
mod always_pull_images;
mod asked;
pub mod assumed;
mod certificate_approval;
mod certificate_signing;
mod certificate_subject_restriction;
mod cluster_trust_bundle_attest;
mod configuration;
mod default_ingress_class;
mod default_storage_class;
mod default_toleration_seconds;
mod deny_service_external_ips;
mod event_rate_limit;
mod extended_resource_toleration;
pub mod flags;
mod hard_anti_affinity;
mod image_policy_webhook;
mod limit_ranger;
pub mod matching;
mod mutating_admission_policy;
mod mutating_admission_webhook;
mod namespace_auto_provision;
mod namespace_exists;
mod namespace_lifecycle;
mod node_restriction;
mod owner_references;
mod persistent_volume_claim_resize;
mod pod_certificate_signing;
mod pod_node_selector;
mod pod_security;
mod pod_toleration_restriction;
mod pod_topology_labels;
mod policies;
mod priority;
pub mod quota;
mod registration;
mod resource_quota;
mod role_escalation;
mod runtime_class;
mod seen;
mod service_account;
mod storage_object_in_use_protection;
mod taint_nodes_by_condition;
mod tolerations;
mod undeleted_claim;
mod validating_admission_policy;
mod validating_admission_webhook;
mod webhooks;

use std::cmp::Reverse;
use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_pipeline::{Attributes, Chain, Operation};
use keelson_objects::meta;
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::Value;

/// The name of the pod subresource that adds ephemeral containers.
const EPHEMERAL_CONTAINERS: &str = "ephemeralcontainers";

/// Returns the chain of the admission plugins that are enabled by default.
pub fn chain() -> Chain {
    configured_chain(flags::Config::default())
}

/// Returns the chain of the admission plugins that the flags select.
pub fn configured_chain(config: flags::Config) -> Chain {
    config.chain
}

/// Builds the 403 error `pods "web" is forbidden: <why>`. An object without a name is identified by
/// its `generateName`.
fn forbidden(attributes: &Attributes<'_>, why: impl std::fmt::Display) -> StatusError {
    let resource = GroupResource::new(&attributes.kind.group, &attributes.kind.resource);
    let name = [
        attributes.name,
        meta::name(attributes.object),
        meta::generate_name(attributes.object),
        "Unknown",
    ];
    let name = name
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or_default();
    StatusError::forbidden(&resource, name, why)
}

/// Adds `PREFIX/KEY` to the request's audit event, if one is being made.
fn annotate(prefix: &str, key: &str, value: impl FnOnce() -> String) {
    apiserver_auth::audit::annotate(&format!("{prefix}/{key}"), value);
}

/// Looks up the Namespace of the request's object. Fails with NotFound if it does not exist.
async fn namespace_of(attributes: &Attributes<'_>) -> Result<Arc<Entry>, StatusError> {
    let found = assumed::find(
        attributes.cluster,
        ("", "namespaces"),
        "",
        attributes.namespace,
    )
    .await?;
    found.ok_or_else(|| {
        StatusError::not_found(&GroupResource::new("", "namespaces"), attributes.namespace)
    })
}

/// Returns the name of the most recently created class, which wins if several are marked as the
/// default. Ties go by name.
fn youngest<'a>(classes: impl Iterator<Item = &'a Value>) -> Option<&'a str> {
    classes
        .map(|class| (Reverse(meta::creation_timestamp(class)), meta::name(class)))
        .min()
        .map(|(_, name)| name)
}

fn is_namespace(kind: &apiserver_registry::Kind) -> bool {
    kind.group.is_empty() && kind.resource == "namespaces"
}

fn is_pod(kind: &apiserver_registry::Kind) -> bool {
    kind.group.is_empty() && kind.resource == "pods"
}

/// Returns true for a create or an update of a pod.
fn is_pod_write(operation: Operation, kind: &apiserver_registry::Kind) -> bool {
    is_pod(kind) && matches!(operation, Operation::Create | Operation::Update)
}

/// Returns true if the kind is PersistentVolumeClaim.
fn is_claim(kind: &apiserver_registry::Kind) -> bool {
    kind.group.is_empty() && kind.resource == "persistentvolumeclaims"
}
