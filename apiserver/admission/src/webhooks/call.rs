//! Asking one webhook.

use std::time::Duration;

use apiserver_cluster::observed;
use apiserver_cluster::observed::{Call, Outcome};
use apiserver_pipeline::Attributes;
use apiserver_registry::Kind;
use keelson_objects::status::StatusError;

use super::hook::Hook;
use super::review::{self, Reply};
use crate::annotate;

const USER_AGENT: &str = "kube-apiserver-admission";
/// From so long on, `keelson why` hears of a call.
const SLOW: Duration = Duration::from_secs(1);

/// Why there is no response to go by.
pub enum Failure {
    /// The webhook does not work; its failure policy says what that means.
    Unanswered(String),
    /// It is not to be asked at all.
    Refused(StatusError),
}

/// Asks whether the request may go on, and waits no longer than the timeout.
pub async fn call(
    hook: &Hook,
    attributes: &Attributes<'_>,
    kind: &Kind,
    may_change: bool,
    timeout: Duration,
) -> Result<Reply, Failure> {
    if attributes.dry_run && hook.has_side_effects {
        return Err(Failure::Refused(review::no_dry_run(&hook.name)));
    }
    let Some(version) = hook.version else {
        let why = "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)";
        return Err(Failure::Unanswered(why.to_owned()));
    };
    let uid = uuid::Uuid::new_v4().to_string();
    let question = review::question(attributes, kind, version, &uid)
        .await
        .map_err(Failure::Refused)?;
    let began = std::time::Instant::now();
    let body = hook
        .server
        .post(
            attributes.cluster,
            USER_AGENT,
            question,
            timeout.min(hook.timeout),
        )
        .await;
    let body = body.map_err(|why| format!("failed to call webhook: {why}"));
    let response =
        body.and_then(|body| review::understand(&body, version, &uid, &hook.name, may_change));
    let is_rejected = response.as_ref().map_or(!hook.fails_open, |response| {
        matches!(response.verdict, review::Verdict::Denied(_))
    });
    apiserver_pipeline::metrics::admission::webhook(
        &hook.name,
        attributes.operation.name(),
        may_change,
        is_rejected,
        began,
    );
    observe(hook, attributes, may_change, &response, began.elapsed());
    let response = response.map_err(Failure::Unanswered)?;
    for warning in &response.warnings {
        attributes.warnings.push(warning);
    }
    for (key, value) in &response.audit_annotations {
        annotate(&hook.name, key, || value.clone());
    }
    Ok(response)
}

fn observe(
    hook: &Hook,
    attributes: &Attributes<'_>,
    is_mutating: bool,
    reply: &Result<Reply, String>,
    took: Duration,
) {
    let (outcome, message) = match reply.as_ref().map(|reply| &reply.verdict) {
        _ if attributes.dry_run => return,
        Err(why) => (
            if hook.fails_open {
                Outcome::Ignored
            } else {
                Outcome::Failed
            },
            why.clone(),
        ),
        Ok(review::Verdict::Denied(error)) => (Outcome::Denied, error.status().message.clone()),
        Ok(_) if took >= SLOW => (Outcome::Slow, format!("{:.1} s", took.as_secs_f32())),
        Ok(_) => return,
    };
    let call = Call {
        webhook: hook.name.clone(),
        configuration: hook.configuration.clone(),
        is_mutating,
        outcome,
        group: attributes.kind.group.to_string(),
        resource: attributes.kind.resource.to_string(),
        name: attributes
            .name
            .chars()
            .take(if outcome == Outcome::Denied { 253 } else { 0 })
            .collect(),
    };
    observed::webhook(attributes.namespace, &call, &message);
}
