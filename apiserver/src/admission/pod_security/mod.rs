//! PodSecurity: the labels of a namespace name the Pod Security Standard that its pods are held to (KEP-2579).
//!
//! Only pods are refused. Who writes a workload is warned of its template, and who tightens a namespace of the pods that
//! are there already. There is no audit log: what the mode `audit` finds goes to the server's log.

mod baseline;
mod checks;
mod existing;
mod labels;
mod pod;
mod restricted;
#[cfg(test)]
mod tests;

use async_trait::async_trait;
use keelson_objects::{meta, selector::label::Labels, status::StatusError};
use serde_json::Value;

use self::labels::{Level, Policy, Standard};
use self::pod::Pod;
use super::{forbidden, is_namespace, is_pod};
use crate::fields::Fields;
use crate::pipeline::{Attributes, Operation, Plugin};
use crate::registry::Kind;

/// Group, resource, and where its template is.
const WORKLOADS: [(&str, &str, &[&str]); 8] = [
    ("", "podtemplates", &["template"]),
    ("", "replicationcontrollers", &["spec", "template"]),
    ("apps", "daemonsets", &["spec", "template"]),
    ("apps", "deployments", &["spec", "template"]),
    ("apps", "replicasets", &["spec", "template"]),
    ("apps", "statefulsets", &["spec", "template"]),
    ("batch", "cronjobs", &["spec", "jobTemplate", "spec", "template"]),
    ("batch", "jobs", &["spec", "template"]),
];

/// The subresources of a pod that cannot change what runs in it. One that is added later is judged until it stands here.
const HARMLESS: [&str; 8] = ["attach", "binding", "eviction", "exec", "log", "portforward", "proxy", "status"];

pub struct PodSecurity;

#[async_trait]
impl Plugin for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        if !matches!(operation, Operation::Create | Operation::Update) {
            return false;
        }
        if is_pod(kind) {
            return !HARMLESS.contains(&subresource);
        }
        subresource.is_empty() && (is_namespace(kind) || template_path(kind).is_some())
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        if is_namespace(attributes.kind) {
            return validate_namespace(attributes).await;
        }
        let Some(namespace) = attributes.cluster.find("", "namespaces", "", attributes.namespace).await? else {
            return Err(StatusError::internal(format!("failed to lookup namespace {:?}", attributes.namespace)));
        };
        let policy = Policy::read(|key| namespace.label(key));
        if policy.allows_all() {
            return Ok(());
        }
        let pod = Pod::of(attributes.object.at(template_path(attributes.kind).unwrap_or_default()));
        if is_pod(attributes.kind) {
            // Else a pod that is older than the label could not even lose a finalizer.
            if attributes.old_object.is_some_and(|old| pod.images().eq(Pod::of(old).images())) {
                return Ok(());
            }
            if let Some(violations) = describe(policy.enforce, &pod) {
                return Err(forbidden(attributes, format!("violates {violations}")));
            }
        }
        if let Some(violations) = describe(policy.audit, &pod) {
            let Attributes { kind, namespace, name, user, .. } = attributes;
            tracing::info!(resource = %kind.resource, namespace, name, user = %user.name, violations, "pod security audit");
        }
        if let Some(violations) = describe(policy.warn, &pod) {
            attributes.warnings.push(format!("would violate {violations}"));
        }
        Ok(())
    }
}

fn template_path(kind: &Kind) -> Option<&'static [&'static str]> {
    let mut workloads = WORKLOADS.iter();
    workloads.find(|(group, resource, _)| kind.resource == *resource && kind.group == *group).map(|(.., path)| *path)
}

/// `PodSecurity "baseline:latest": hostPort (container "web" uses hostPort 80)`; None if the pod meets the standard.
fn describe(standard: Standard, pod: &Pod<'_>) -> Option<String> {
    let violations = checks::violations(standard, pod);
    let all: Vec<String> = violations.iter().map(|found| format!("{} ({})", found.reason, found.detail)).collect();
    (!all.is_empty()).then(|| format!("PodSecurity \"{standard}\": {}", all.join(", ")))
}

async fn validate_namespace(attributes: &Attributes<'_>) -> Result<(), StatusError> {
    let new = Policy::read(|key| meta::label(attributes.object, key));
    let old = attributes.old_object.map(|old| Policy::read(|key| meta::label(old, key)));
    // Mistakes that are stored already do not stand in the way of other changes.
    if !new.mistakes.is_empty() && old.as_ref().is_none_or(|old| old.mistakes != new.mistakes) {
        return Err(StatusError::invalid("", "Namespace", attributes.name, &new.mistakes));
    }
    if !old.is_some_and(|old| may_refuse_more(new.enforce, old.enforce)) {
        return Ok(());
    }
    attributes.cluster.caught_up().await?;
    let Some(pods) = attributes.cluster.snapshot("", "pods") else { return Ok(()) };
    let pods: Vec<_> = pods.in_namespace(attributes.name).collect();
    let values = pods.iter().map(|pod| pod.value().unwrap_or(Value::Null));
    for warning in existing::warnings(attributes.name, new.enforce, values) {
        attributes.warnings.push(warning);
    }
    Ok(())
}

fn may_refuse_more(new: Standard, old: Standard) -> bool {
    new.level != Level::Privileged && (new.version != old.version || new.level > old.level)
}
