//! PodSecurity: the labels of a namespace name the Pod Security Standard that its pods are held to
//! (KEP-2579).
//!
//! Only pods are refused. Who writes a workload is warned of its template, and who tightens a
//! namespace of the pods that are there already. What the mode `audit` finds goes to the audit
//! event, and to the server's log.

mod baseline;
mod checks;
mod existing;
mod labels;
mod pod;
mod restricted;
mod settings;
#[cfg(test)]
mod tests;

use apiserver_auth::audit::annotate;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::selector::label::Labels;
use keelson_objects::status::StatusError;
use keelson_objects::{field, meta};
use serde_json::Value;

use self::labels::{Level, Policy, Standard, Standards};
use self::pod::Pod;
use self::settings::Exemptions;
use super::configuration::Configuration;
use super::{forbidden, is_namespace, is_pod};
use crate::assumed;

/// Group, resource, and where its template is.
const WORKLOADS: [(&str, &str, &[&str]); 8] = [
    ("", "podtemplates", &["template"]),
    ("", "replicationcontrollers", &["spec", "template"]),
    ("apps", "daemonsets", &["spec", "template"]),
    ("apps", "deployments", &["spec", "template"]),
    ("apps", "replicasets", &["spec", "template"]),
    ("apps", "statefulsets", &["spec", "template"]),
    (
        "batch",
        "cronjobs",
        &["spec", "jobTemplate", "spec", "template"],
    ),
    ("batch", "jobs", &["spec", "template"]),
];

/// The subresources of a pod that cannot change what runs in it. Any other one is checked, also one
/// that is added later.
const HARMLESS: [&str; 8] = [
    "attach",
    "binding",
    "eviction",
    "exec",
    "log",
    "portforward",
    "proxy",
    "status",
];

#[derive(Default)]
pub struct PodSecurity {
    defaults: Standards,
    exemptions: Exemptions,
}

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
            return self.validate_namespace(attributes).await;
        }
        if self.exempts_namespace(attributes.namespace) {
            return exempt("namespace");
        }
        if self.exemptions.usernames.contains(&attributes.user.name) {
            return exempt("user");
        }
        let Some(namespace) = assumed::find(
            attributes.cluster,
            ("", "namespaces"),
            "",
            attributes.namespace,
        )
        .await?
        else {
            return Err(StatusError::internal(format!(
                "failed to lookup namespace {:?}",
                attributes.namespace
            )));
        };
        self.validate_pod(
            attributes,
            &Policy::read(self.defaults, |key| namespace.label(key)),
        )
    }
}

impl PodSecurity {
    pub(super) fn new(configuration: Option<&Configuration>) -> Result<PodSecurity, String> {
        let (defaults, exemptions) = configuration
            .map(settings::read)
            .transpose()?
            .unwrap_or_default();
        Ok(PodSecurity {
            defaults,
            exemptions,
        })
    }

    fn exempts_namespace(&self, name: &str) -> bool {
        self.exemptions
            .namespaces
            .iter()
            .any(|exempt| exempt == name)
    }

    fn exempts_runtime_class(&self, spec: &Value) -> bool {
        self.exemptions
            .runtime_classes
            .iter()
            .any(|exempt| exempt == spec.text("runtimeClassName"))
    }

    /// A pod, or the template of a workload.
    fn validate_pod(
        &self,
        attributes: &Attributes<'_>,
        policy: &Policy,
    ) -> Result<(), StatusError> {
        let pod = Pod::of(
            attributes
                .object
                .at(template_path(attributes.kind).unwrap_or_default()),
        );
        let is_enforced = is_pod(attributes.kind);
        if !policy.allows_all() {
            // Else a pod that is older than the label could not even lose a finalizer.
            if is_enforced
                && attributes
                    .old_object
                    .is_some_and(|old| pod.images().eq(Pod::of(old).images()))
            {
                return Ok(());
            }
            if self.exempts_runtime_class(pod.spec) {
                return exempt("runtimeClass");
            }
        }
        if !policy.mistakes.is_empty() {
            let error = || {
                format!(
                    "Failed to parse policy: {}",
                    field::aggregate(&policy.mistakes)
                )
            };
            annotate("pod-security.kubernetes.io/error", error);
        }
        if is_enforced {
            annotate("pod-security.kubernetes.io/enforce-policy", || {
                policy.enforce.to_string()
            });
        }
        if policy.allows_all() {
            return Ok(());
        }
        if let Some(violations) = describe(policy.audit, &pod) {
            let Attributes {
                kind,
                namespace,
                name,
                user,
                ..
            } = attributes;
            tracing::info!(resource = %kind.resource, namespace, name, user = %user.name, violations, "pod security audit");
            annotate("pod-security.kubernetes.io/audit-violations", || {
                format!("would violate {violations}")
            });
        }
        if is_enforced && let Some(violations) = describe(policy.enforce, &pod) {
            return Err(forbidden(attributes, format!("violates {violations}")));
        }
        if let Some(violations) = describe(policy.warn, &pod) {
            attributes
                .warnings
                .push(format!("would violate {violations}"));
        }
        Ok(())
    }

    async fn validate_namespace(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let name = attributes.name;
        let new = Policy::read(self.defaults, |key| meta::label(attributes.object, key));
        let old = attributes
            .old_object
            .map(|old| Policy::read(self.defaults, |key| meta::label(old, key)));
        // Mistakes that are stored already do not stand in the way of other changes.
        if !new.mistakes.is_empty() && old.as_ref().is_none_or(|old| old.mistakes != new.mistakes) {
            return Err(StatusError::invalid("", "Namespace", name, &new.mistakes));
        }
        if old
            .as_ref()
            .is_some_and(|old| !may_refuse_more(new.enforce, old.enforce))
        {
            return Ok(());
        }
        if self.exempts_namespace(name) {
            if let Some(policy) =
                new.beyond(self.defaults, |key| meta::label(attributes.object, key))
            {
                attributes.warnings.push(format!(
                    "namespace {name:?} is exempt from Pod Security, and the policy ({policy}) will be ignored"
                ));
            }
        } else if old.is_some() {
            self.warn_of_existing_pods(attributes, new.enforce).await?;
        }
        Ok(())
    }

    async fn warn_of_existing_pods(
        &self,
        attributes: &Attributes<'_>,
        standard: Standard,
    ) -> Result<(), StatusError> {
        attributes.cluster.caught_up().await?;
        let Some(pods) = attributes.cluster.snapshot("", "pods") else {
            return Ok(());
        };
        let pods: Vec<_> = pods.in_namespace(attributes.name).collect();
        let is_checked = |pod: &Value| !self.exempts_runtime_class(pod.sub("spec"));
        let values = pods
            .iter()
            .map(|pod| pod.value().ok().filter(is_checked).unwrap_or(Value::Null));
        for warning in existing::warnings(attributes.name, standard, values) {
            attributes.warnings.push(warning);
        }
        Ok(())
    }
}

fn exempt(reason: &str) -> Result<(), StatusError> {
    annotate("pod-security.kubernetes.io/exempt", || reason.to_owned());
    Ok(())
}

fn template_path(kind: &Kind) -> Option<&'static [&'static str]> {
    let mut workloads = WORKLOADS.iter();
    workloads
        .find(|(group, resource, _)| kind.resource == *resource && kind.group == *group)
        .map(|(.., path)| *path)
}

/// `PodSecurity "baseline:latest": hostPort (container "web" uses hostPort
/// 80)`; None if the pod meets the standard.
fn describe(standard: Standard, pod: &Pod<'_>) -> Option<String> {
    let violations = checks::violations(standard, pod);
    let all: Vec<String> = violations
        .iter()
        .map(|found| format!("{} ({})", found.reason, found.detail))
        .collect();
    (!all.is_empty()).then(|| format!("PodSecurity \"{standard}\": {}", all.join(", ")))
}

fn may_refuse_more(new: Standard, old: Standard) -> bool {
    new.level != Level::Privileged && (new.version != old.version || new.level > old.level)
}
