//! MutatingAdmissionPolicy: expressions change what is to be stored, one policy after the other.

mod mutate;

use apiserver_cluster::Cluster;
use apiserver_expressions::{Input, Run};
use apiserver_pipeline::{Attributes, Operation, Plugin, conform, schema_node_of};
use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_cel::MATCH_CONDITIONS_BUDGET;
use keelson_objects::meta;
use keelson_objects::status::{Cause, Reason, StatusError};
use mutate::{Mutation, Mutations, mutate};
use serde_json::Value;

use super::asked::converted;
use super::forbidden;
use super::matching::is_configuration;
use super::policies::{Invocation, Objection, Policies};
use super::seen::Asked;

const NAME: &str = "MutatingAdmissionPolicy";

#[derive(Default)]
pub struct MutatingAdmissionPolicy {
    policies: Policies<Mutations>,
}

#[async_trait]
impl Plugin for MutatingAdmissionPolicy {
    fn name(&self) -> &'static str {
        NAME
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        matches!(operation, Operation::Create | Operation::Update) && !is_configuration(kind)
    }

    fn is_idle(&self, cluster: &Cluster) -> bool {
        Policies::<Mutations>::are_none(cluster)
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        attributes.rounds.begin(NAME, attributes.object);
        let mut objections = Vec::new();
        // Which policies are to speak is decided before the first one changes anything.
        for found in self.policies.concerned(attributes).await {
            match found {
                Ok(invocation) => invoke(&invocation, attributes, &mut objections).await?,
                Err(objection) => objections.push((objection, Reason::Forbidden)),
            }
        }
        attributes.rounds.end(NAME, attributes.object);
        refuse(attributes, &objections)
    }
}

async fn invoke(
    invocation: &Invocation<Mutations>,
    attributes: &mut Attributes<'_>,
    objections: &mut Vec<(Objection, Reason)>,
) -> Result<(), StatusError> {
    let (policy, binding) = (&invocation.policy, &invocation.binding);
    let object_to = |message: String| {
        let objection = Objection {
            policy: policy.name.clone(),
            binding: Some(binding.name.clone()),
            message,
        };
        (objection, Reason::Invalid)
    };
    for parameter in &invocation.parameters {
        let parameters = &parameter.value()?;
        let id = format!(
            "{}/{}/{}/{}",
            policy.name,
            binding.name,
            meta::namespace(parameters),
            meta::name(parameters)
        );
        if !attributes.rounds.wants(NAME, &id) {
            continue;
        }
        let holds = {
            let asked = Asked::new(attributes, &invocation.kind).await?;
            let hold = |input: &Input<'_>| {
                policy.conditions.hold(&mut Run::new(
                    input,
                    policy.variables.iter(),
                    MATCH_CONDITIONS_BUDGET,
                ))
            };
            asked.evaluate(parameters, hold).await
        };
        match holds {
            Ok(true) => {}
            Ok(false) => continue,
            Err(why) => {
                objections.push(object_to(why));
                continue;
            }
        }
        let before = attributes.object.clone();
        for mutation in &policy.rules.mutations {
            match change(invocation, mutation, parameters, attributes).await? {
                Ok(()) => {}
                Err(_) if policy.fails_open => {}
                Err(why) => objections.push(object_to(why)),
            }
        }
        let has_changed = before != *attributes.object;
        attributes
            .rounds
            .called(NAME, &id, has_changed, policy.rules.is_repeatable);
    }
    Ok(())
}

/// Changes the object by one mutation, or tells why that cannot be done.
async fn change(
    invocation: &Invocation<Mutations>,
    mutation: &Mutation,
    parameters: &Value,
    attributes: &mut Attributes<'_>,
) -> Result<Result<(), String>, StatusError> {
    let (kind, subresource) = (&invocation.kind, attributes.subresource);
    let changed = {
        let asked = Asked::new(attributes, kind).await?;
        let variables = &invocation.policy.variables;
        asked
            .evaluate(parameters, |input| {
                mutate(
                    mutation,
                    variables,
                    input,
                    schema_node_of(kind, subresource),
                )
            })
            .await
    };
    let mut changed = match changed {
        Ok(changed) => changed,
        Err(why) => return Ok(Err(why)),
    };
    conform(kind, subresource, &mut changed).map_err(StatusError::internal)?;
    let mut changed = converted(changed, kind, attributes.kind, subresource).await?;
    if let Err(error) = conform(attributes.kind, subresource, &mut changed) {
        return Err(StatusError::internal(error));
    }
    *attributes.object = changed;
    Ok(Ok(()))
}

/// The first objection is the message, and all are causes.
fn refuse(
    attributes: &Attributes<'_>,
    objections: &[(Objection, Reason)],
) -> Result<(), StatusError> {
    let Some((first, reason)) = objections.first() else {
        return Ok(());
    };
    let mut status = forbidden(attributes, "").into_status();
    status.message = told(first);
    status.reason = *reason;
    let causes = objections.iter().map(|(objection, _)| Cause {
        message: told(objection),
        ..Cause::default()
    });
    status.details.get_or_insert_default().causes.extend(causes);
    Err(status.into())
}

fn told(
    Objection {
        policy,
        binding,
        message,
    }: &Objection,
) -> String {
    match binding {
        Some(binding) => {
            format!("policy '{policy}' with binding '{binding}' denied request: {message}")
        }
        None => format!("policy {policy:?} denied request: {message}"),
    }
}
