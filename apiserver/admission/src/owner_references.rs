//! OwnerReferencesPermissionEnforcement: owners make the garbage collector delete an object, so
//! changing them takes the right to delete it. `blockOwnerDeletion` holds up the owner like a
//! finalizer, so it takes the right to update the owner's finalizers.

use std::collections::HashSet;

use apiserver_auth::request_info::RequestInfo;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{forbidden, is_pod};

pub struct OwnerReferencesPermissionEnforcement;

#[async_trait]
impl Plugin for OwnerReferencesPermissionEnforcement {
    fn name(&self) -> &'static str {
        "OwnerReferencesPermissionEnforcement"
    }

    /// An update of a pod's status cannot change its owners.
    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
            && !(is_pod(kind) && subresource == "status")
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let owners = meta::owner_references(attributes.object);
        let before = attributes
            .old_object
            .map(meta::owner_references)
            .unwrap_or_default();
        if owners == before {
            return Ok(());
        }
        if attributes.operation == Operation::Update {
            let delete = RequestInfo {
                verb: "delete",
                ..attributes.request.info()
            };
            require(
                attributes,
                &delete,
                "cannot set an ownerRef on a resource you can't delete",
            )
            .await?;
        }
        let blocks = |owner: &&Value| owner.flag("blockOwnerDeletion") == Some(true);
        let blocked: HashSet<&str> = before
            .iter()
            .filter(blocks)
            .map(|owner| owner.text("uid"))
            .collect();
        let newly: Vec<&Value> = owners
            .iter()
            .filter(blocks)
            .filter(|new| !blocked.contains(new.text("uid")))
            .collect();
        // A user who may update the finalizers of every resource may also name an owner whose kind
        // is not served.
        let anything = finalizers_of(["*"; 3], "", "*");
        if newly.is_empty()
            || attributes
                .cluster
                .evaluate(attributes.user, &anything)
                .await
                .is_allowed()
        {
            return Ok(());
        }
        for owner in newly {
            require_finalizers(attributes, owner).await?;
        }
        Ok(())
    }
}

async fn require_finalizers(attributes: &Attributes<'_>, owner: &Value) -> Result<(), StatusError> {
    let (api_version, kind) = (owner.text("apiVersion"), owner.text("kind"));
    let (group, version) = meta::split_api_version(api_version);
    let Some(served) = attributes
        .cluster
        .registry()
        .present()
        .find_kind(group, version, kind)
        .cloned()
    else {
        let why = format!(
            "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion {api_version} \
             Kind {kind}: no matches for kind {kind:?} in version {api_version:?}"
        );
        return Err(forbidden(attributes, why));
    };
    let namespace = if served.namespaced() {
        attributes.namespace
    } else {
        ""
    };
    let info = finalizers_of(
        [group, version, &served.resource],
        namespace,
        owner.text("name"),
    );
    let why = "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on";
    require(attributes, &info, why).await
}

fn finalizers_of<'a>(
    [group, version, resource]: [&'a str; 3],
    namespace: &'a str,
    name: &'a str,
) -> RequestInfo<'a> {
    let (verb, subresource, name) = ("update", "finalizers", name.into());
    RequestInfo {
        verb,
        group,
        version,
        resource,
        subresource,
        namespace,
        name,
        ..RequestInfo::default()
    }
}

async fn require(
    attributes: &Attributes<'_>,
    info: &RequestInfo<'_>,
    why: &str,
) -> Result<(), StatusError> {
    let outcome = attributes.cluster.evaluate(attributes.user, info).await;
    if outcome.is_allowed() {
        return Ok(());
    }
    Err(forbidden(
        attributes,
        format!(
            "{why}: {}, {}",
            outcome.reason(),
            outcome.error.as_deref().unwrap_or("<nil>")
        ),
    ))
}
