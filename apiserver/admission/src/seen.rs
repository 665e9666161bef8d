//! A request as expressions see it.

use std::borrow::Cow;

use apiserver_expressions::{Asker, Input, MatchConditions};
use apiserver_pipeline::Attributes;
use apiserver_registry::Kind;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::asked::{admission_request, converted};
use super::{forbidden, namespace_of};

/// Whether a webhook's match conditions hold, which see the object as this kind.
pub async fn holds(
    conditions: &MatchConditions,
    attributes: &Attributes<'_>,
    kind: &Kind,
) -> Result<bool, StatusError> {
    if conditions.is_empty() {
        return Ok(true);
    }
    let asked = Asked::new(attributes, kind).await?;
    asked
        .evaluate(&Value::Null, |input| conditions.match_input(input))
        .await
        .map_err(|why| forbidden(attributes, why))
}

/// What is worked out once for all expressions that see the object as one kind.
pub struct Asked<'a> {
    object: Cow<'a, Value>,
    old_object: Cow<'a, Value>,
    request: Value,
    namespace: Value,
    asker: Asker<'a>,
}

impl<'a> Asked<'a> {
    pub async fn new(
        attributes: &'a Attributes<'_>,
        kind: &Kind,
    ) -> Result<Asked<'a>, StatusError> {
        let namespace = match attributes.namespace {
            "" => Value::Null,
            _ => namespace_of(attributes).await?.value()?,
        };
        let resource = keelson_cel::Resource {
            group: (&*attributes.kind.group).into(),
            resource: (&*attributes.kind.resource).into(),
            subresource: attributes.subresource.into(),
            namespace: attributes.home().into(),
            name: attributes.name.into(),
            ..keelson_cel::Resource::default()
        };
        Ok(Asked {
            object: shown(attributes.object, attributes, kind).await?,
            old_object: shown(
                attributes.old_object.unwrap_or(&Value::Null),
                attributes,
                kind,
            )
            .await?,
            request: admission_request(attributes, kind),
            namespace,
            asker: Asker::new(attributes.cluster, attributes.user, resource),
        })
    }

    /// Runs expressions on the request. `run` is called again after each check that had to wait for
    /// an authorization webhook.
    pub async fn evaluate<T>(&self, params: &Value, run: impl Fn(&Input<'_>) -> T) -> T {
        let input = Input {
            object: &self.object,
            old_object: &self.old_object,
            request: &self.request,
            namespace: &self.namespace,
            params,
            authorizer: Some(&self.asker),
        };
        self.asker.settle(|| run(&input)).await
    }
}

async fn shown<'a>(
    object: &'a Value,
    attributes: &Attributes<'_>,
    kind: &Kind,
) -> Result<Cow<'a, Value>, StatusError> {
    if kind.index == attributes.kind.index {
        return Ok(Cow::Borrowed(object));
    }
    converted(
        object.clone(),
        attributes.kind,
        kind,
        attributes.subresource,
    )
    .await
    .map(Cow::Owned)
}
