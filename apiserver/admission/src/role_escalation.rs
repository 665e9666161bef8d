//! Nobody gives away rights that he has not, by a role or by a binding.
//!
//! Upstream checks this where roles are stored, not by a plugin of its own, so it cannot be turned
//! off. Two verbs lift the rule: `escalate` on the role that is changed, and `bind` on the role
//! that is bound.

use apiserver_auth::authorization::{GROUP, Rule, coverage, quoted};
use apiserver_auth::request_info::RequestInfo;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_registry::user::User;
use apiserver_validation::fields::{Fields, same};
use async_trait::async_trait;
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::Value;

use super::{assumed, forbidden};

pub struct RoleEscalation;

#[async_trait]
impl Plugin for RoleEscalation {
    fn name(&self) -> &'static str {
        "RoleEscalation"
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        kind.group == GROUP && matches!(operation, Operation::Create | Operation::Update)
    }

    /// Last of all, so that it sees what other plugins have made of the object.
    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let is_housekeeping = attributes
            .old_object
            .is_some_and(|old| only_housekeeping(attributes.object, old));
        if attributes.user.in_group(User::MASTERS) || is_housekeeping {
            return Ok(());
        }
        match attributes.kind.resource.as_ref() {
            "roles" | "clusterroles" => check_role(attributes).await,
            _ => check_binding(attributes).await,
        }
    }
}

/// The garbage collector changes owners and finalizers of what it could not hand out itself.
fn only_housekeeping(object: &Value, old: &Value) -> bool {
    let rest = |object: &Value| {
        let mut object = object.clone();
        for field in [
            "ownerReferences",
            "finalizers",
            "managedFields",
            "resourceVersion",
        ] {
            if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
                metadata.shift_remove(field);
            }
        }
        object
    };
    same(&rest(object), &rest(old))
}

async fn check_role(attributes: &Attributes<'_>) -> Result<(), StatusError> {
    // A POST names no role, so a right to escalate certain roles covers making them only by PUT or
    // apply.
    if may(
        attributes,
        "escalate",
        &attributes.kind.resource,
        &attributes.request.name,
    )
    .await
    {
        return Ok(());
    }
    confirm(attributes, &Rule::of_role(attributes.object))?;
    let aggregates = |role: &Value| role.present("aggregationRule");
    if (aggregates(attributes.object) || attributes.old_object.is_some_and(aggregates))
        && confirm(attributes, &Rule::everything()).is_err()
    {
        // It gathers whatever others write.
        return Err(forbidden(
            attributes,
            "must have cluster-admin privileges to use the aggregationRule",
        ));
    }
    Ok(())
}

async fn check_binding(attributes: &Attributes<'_>) -> Result<(), StatusError> {
    let role = attributes.object.sub("roleRef");
    let name = role.text("name");
    let (resource, namespace) = match role.text("kind") {
        "ClusterRole" => ("clusterroles", ""),
        "Role" => ("roles", attributes.namespace),
        // Validation has a word for it.
        _ => return Ok(()),
    };
    if may(attributes, "bind", resource, name).await {
        return Ok(());
    }
    let found = assumed::current(attributes.cluster, (GROUP, resource), namespace, name).await?;
    let found =
        found.ok_or_else(|| StatusError::not_found(&GroupResource::new(GROUP, resource), name))?;
    confirm(attributes, &Rule::of_role(&found.value()?))
}

async fn may(attributes: &Attributes<'_>, verb: &str, resource: &str, name: &str) -> bool {
    let (namespace, name) = (attributes.namespace, name.into());
    let info = RequestInfo {
        verb,
        group: GROUP,
        version: "*",
        resource,
        namespace,
        name,
        ..RequestInfo::default()
    };
    attributes
        .cluster
        .evaluate(attributes.user, &info)
        .await
        .is_allowed()
}

/// The user has all of these rights himself.
fn confirm(attributes: &Attributes<'_>, rules: &[Rule]) -> Result<(), StatusError> {
    let user = attributes.user;
    let rights = attributes.cluster.grantable(user, attributes.namespace);
    let missing = coverage::missing(&rights.rules, rules).map_err(|coverage::TooMany| {
        forbidden(attributes, "the rules are too many to be compared")
    })?;
    if missing.is_empty() {
        return Ok(());
    }
    let mut missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    missing.sort_unstable();
    let mut why = format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        quoted(&user.groups),
        missing.join("\n")
    );
    if !rights.problems.is_empty() {
        why.push_str(&format!(
            "; resolution errors: [{}]",
            rights.problems.join(", ")
        ));
    }
    Err(forbidden(attributes, why))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn owners_are_housekeeping_and_rules_are_not() {
        let old = json!({"metadata": {"name": "a", "finalizers": ["x"]}, "rules": []});
        assert!(only_housekeeping(
            &json!({"metadata": {"name": "a", "ownerReferences": [{}]}, "rules": []}),
            &old
        ));
        assert!(!only_housekeeping(
            &json!({"metadata": {"name": "a"}, "rules": [{"verbs": ["*"]}]}),
            &old
        ));
    }
}
