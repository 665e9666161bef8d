//! ValidatingAdmissionPolicy: expressions refuse what is to be stored, or warn of it.

mod annotations;
mod evaluation;

use std::sync::Arc;

use annotations::Annotations;
use apiserver_cluster::Cluster;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use evaluation::{Finding, Validations, evaluate};
use keelson_objects::status::{Reason, StatusError};

use super::forbidden;
use super::matching::is_configuration;
use super::policies::{Binding, Objection, Policies, Policy};
use super::seen::Asked;

#[derive(Default)]
pub struct ValidatingAdmissionPolicy {
    policies: Policies<Validations>,
}

#[async_trait]
impl Plugin for ValidatingAdmissionPolicy {
    fn name(&self) -> &'static str {
        "ValidatingAdmissionPolicy"
    }

    fn handles(&self, _operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        !is_configuration(kind)
    }

    fn is_idle(&self, cluster: &Cluster) -> bool {
        Policies::<Validations>::are_none(cluster)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        // The first rejection is returned, after all policies have added their warnings.
        let mut rejection = None;
        let mut annotations = Annotations::default();
        let mut seen: Option<(Arc<Kind>, Asked<'_>)> = None;
        for found in self.policies.concerned(attributes).await {
            let invocation = match found {
                Ok(invocation) => invocation,
                Err(objection) => {
                    rejection
                        .get_or_insert_with(|| refuse(attributes, &objection, Reason::Invalid));
                    continue;
                }
            };
            let (policy, binding) = (&invocation.policy, &invocation.binding);
            let asked = match seen
                .take()
                .filter(|(kind, _)| Arc::ptr_eq(kind, &invocation.kind))
            {
                Some((_, asked)) => asked,
                None => Asked::new(attributes, &invocation.kind).await?,
            };
            for parameter in &invocation.parameters {
                let parameters = &parameter.value()?;
                let evaluation = asked
                    .evaluate(parameters, |input| evaluate(policy, input))
                    .await;
                for finding in &evaluation.findings {
                    if let Some(error) = act(attributes, policy, binding, finding, &mut annotations)
                    {
                        rejection.get_or_insert(error);
                    }
                }
                for message in evaluation.failures {
                    rejection.get_or_insert_with(|| {
                        refuse(attributes, &by(policy, binding, &message), Reason::Invalid)
                    });
                }
                for (key, value) in evaluation.annotations {
                    annotations.add(&policy.name, &key, value);
                }
            }
            seen = Some((invocation.kind, asked));
        }
        annotations.publish();
        rejection.map_or(Ok(()), Err)
    }
}

fn by(policy: &Policy<Validations>, binding: &Binding, message: &str) -> Objection {
    Objection {
        policy: policy.name.clone(),
        binding: Some(binding.name.clone()),
        message: message.to_owned(),
    }
}

/// Does what the binding says. Some: the request is refused.
fn act(
    attributes: &Attributes<'_>,
    policy: &Policy<Validations>,
    binding: &Binding,
    finding: &Finding,
    annotations: &mut Annotations,
) -> Option<StatusError> {
    let mut rejection = None;
    for action in &binding.actions {
        match action.as_str() {
            "Deny" => {
                rejection = Some(refuse(
                    attributes,
                    &by(policy, binding, &finding.message),
                    finding.reason,
                ))
            }
            "Warn" => attributes.warnings.push(format!(
                "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {}",
                policy.name, binding.name, finding.message
            )),
            _ => annotations.add_failure(binding, finding),
        }
    }
    rejection
}

fn refuse(attributes: &Attributes<'_>, objection: &Objection, reason: Reason) -> StatusError {
    let binding = objection
        .binding
        .as_ref()
        .map(|binding| format!(" with binding '{binding}'"))
        .unwrap_or_default();
    let Objection {
        policy, message, ..
    } = objection;
    let message =
        format!("ValidatingAdmissionPolicy '{policy}'{binding} denied request: {message}");
    let mut status = forbidden(attributes, &message).into_status();
    status.reason = reason;
    status.code = match reason {
        Reason::Forbidden => 403,
        Reason::RequestEntityTooLarge => 413,
        _ => 422,
    };
    StatusError::from(status).with_cause("", message, "")
}
