//! MutatingAdmissionWebhook: others change what is to be stored, one after the other.

use std::time::{Duration, Instant};

use apiserver_cluster::Cluster;
use apiserver_cluster::reach::Webhook;
use apiserver_pipeline::{Attributes, Operation, Plugin, conform};
use apiserver_registry::Kind;
use apiserver_schema::managed_fields::Entries;
use apiserver_schema::patch;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::asked::converted;
use super::matching::is_configuration;
use super::seen::holds;
use super::webhooks::{Failure, Hook, Hooks, Verdict, call};

const NAME: &str = "MutatingAdmissionWebhook";
const CONFIGURATIONS: &str = "mutatingwebhookconfigurations";
/// What all webhooks together may take of a request's time, as upstream.
const TIMEOUT: Duration = Duration::from_secs(34);

#[derive(Default)]
pub struct MutatingAdmissionWebhook {
    hooks: Hooks,
}

#[async_trait]
impl Plugin for MutatingAdmissionWebhook {
    fn name(&self) -> &'static str {
        NAME
    }

    fn handles(&self, _operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        !is_configuration(kind)
    }

    fn is_idle(&self, cluster: &Cluster) -> bool {
        Hooks::are_none(cluster, CONFIGURATIONS)
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let since = Instant::now();
        attributes.rounds.begin(NAME, attributes.object);
        for (index, hook) in self
            .hooks
            .of(attributes.cluster, CONFIGURATIONS)
            .iter()
            .enumerate()
        {
            if !attributes.rounds.wants(NAME, &hook.id) {
                continue;
            }
            let Some(kind) = hook.matcher.matches(attributes).await? else {
                continue;
            };
            if !holds(&hook.conditions, attributes, &kind).await? {
                continue;
            }
            let Some(left) = TIMEOUT.checked_sub(since.elapsed()) else {
                return Err(StatusError::timeout(
                    "request did not complete within requested timeout",
                    0,
                ));
            };
            let round = u8::from(attributes.rounds.is_second());
            let audit_key =
                format!("mutation.webhook.admission.k8s.io/round_{round}_index_{index}");
            let has_changed = ask(hook, attributes, &kind, left, &audit_key).await;
            apiserver_auth::audit::annotate(&audit_key, || {
                let mutated = matches!(has_changed, Ok(true));
                json!({ "configuration": hook.configuration, "webhook": hook.name, "mutated": mutated }).to_string()
            });
            attributes
                .rounds
                .called(NAME, &hook.id, has_changed?, hook.is_repeatable);
        }
        attributes.rounds.end(NAME, attributes.object);
        Ok(())
    }
}

/// Whether the webhook has changed the object.
async fn ask(
    hook: &Hook,
    attributes: &mut Attributes<'_>,
    kind: &Kind,
    left: Duration,
    audit_key: &str,
) -> Result<bool, StatusError> {
    match call(hook, attributes, kind, true, left).await {
        Ok(response) => match response.verdict {
            Verdict::Allowed => Ok(false),
            Verdict::Denied(error) => Err(error),
            Verdict::Changed(patch) => change(hook, attributes, kind, &patch, audit_key).await,
        },
        Err(Failure::Refused(error)) => Err(error),
        Err(Failure::Unanswered(why)) => hook.unanswered(&why, audit_key).map(|()| false),
    }
}

async fn change(
    hook: &Hook,
    attributes: &mut Attributes<'_>,
    kind: &Kind,
    patch: &[u8],
    audit_key: &str,
) -> Result<bool, StatusError> {
    let operations = match Webhook::parse(patch) {
        Ok(operations @ Value::Array(_)) => operations,
        Ok(Value::Null) => return Ok(false),
        Ok(_) => {
            return hook
                .unanswered(
                    "received undecodable patch in webhook response: it is no list",
                    audit_key,
                )
                .map(|()| false);
        }
        Err(error) => {
            let why = format!("received undecodable patch in webhook response: {error}");
            return hook.unanswered(&why, audit_key).map(|()| false);
        }
    };
    if operations.as_array().is_some_and(Vec::is_empty) {
        return Ok(false);
    }
    if attributes.object.is_null() {
        return Err(StatusError::internal(format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            hook.name
        )));
    }
    let mut changed = converted(
        attributes.object.clone(),
        attributes.kind,
        kind,
        attributes.subresource,
    )
    .await?;
    patch::json_patch(&mut changed, &operations).map_err(StatusError::internal)?;
    conform(kind, attributes.subresource, &mut changed).map_err(StatusError::internal)?;
    let mut changed = converted(changed, kind, attributes.kind, attributes.subresource).await?;
    conform(attributes.kind, attributes.subresource, &mut changed)
        .map_err(|error| StatusError::internal(error.to_string()))?;
    keep_owners_readable(&mut changed, attributes);
    let is_other = changed != *attributes.object;
    *attributes.object = changed;
    Ok(is_other)
}

/// No apply could be made to an object whose managedFields cannot be read.
fn keep_owners_readable(changed: &mut Value, attributes: &Attributes<'_>) {
    const OWNERS: &[&str] = &["metadata", "managedFields"];
    let (before, after) = (attributes.object.at(OWNERS), changed.at(OWNERS));
    if before != after
        && let Err(error) = Entries::decode(after)
    {
        attributes.warnings.push(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated mutating \
             admission controller; please fix your requests: {error}"
        ));
        changed
            .object("metadata")
            .put("managedFields", before.clone());
    }
}
