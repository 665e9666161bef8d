//! UndeletedClaim: a claim that `keelson undelete` creates names its earlier volume, if that is
//! still [`kept`] for it.
//!
//! A tenant may not read volumes, and learns from the response whether the data comes back. The
//! provisioner binds the two.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_volumes::storage::kept;
use keelson_volumes::storage::kept::{OWNER, UNDELETED_FROM};
use serde_json::Value;

use super::{assumed, is_claim, namespace_of};

pub struct UndeletedClaim;

#[async_trait]
impl Plugin for UndeletedClaim {
    fn name(&self) -> &'static str {
        "UndeletedClaim"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_claim(kind) && operation == Operation::Create && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let is_unbound = attributes.object.sub("spec").text("volumeName").is_empty();
        let earlier = meta::annotation(attributes.object, UNDELETED_FROM)
            .filter(|name| is_unbound && !name.is_empty());
        let Some(name) = earlier.map(str::to_owned) else {
            return Ok(());
        };
        let Some(volume) =
            assumed::find(attributes.cluster, ("", "persistentvolumes"), "", &name).await?
        else {
            return Ok(());
        };
        if is_kept_for(
            &volume.value()?,
            &namespace_of(attributes).await?.value()?,
            meta::name(attributes.object),
        ) {
            attributes.object.object("spec").put("volumeName", name);
        }
        Ok(())
    }
}

/// The volume may still be Bound, if its claim has only just gone.
fn is_kept_for(volume: &Value, namespace: &Value, claim: &str) -> bool {
    let earlier = volume.at(&["spec", "claimRef"]);
    kept::is_kept(volume)
        && (earlier.text("namespace"), earlier.text("name")) == (meta::name(namespace), claim)
        && kept::is_owner(
            meta::annotation(volume, OWNER),
            meta::uid(namespace),
            meta::annotation(namespace, UNDELETED_FROM),
        )
}

#[cfg(test)]
mod tests {
    use keelson_volumes::storage::kept::KEEP_DELETED;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_names_no_volume_that_it_would_not_get() {
        for (change, is_kept) in [
            (json!({}), true),
            (
                json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
                false,
            ),
            (
                json!({ "metadata": { "annotations": { KEEP_DELETED: "0" } } }),
                false,
            ),
            (
                json!({ "metadata": { "annotations": { OWNER: kept::owner("2") } } }),
                false,
            ),
            (
                json!({ "spec": { "claimRef": { "name": "other" } } }),
                false,
            ),
        ] {
            let mut volume = json!({ "metadata": { "annotations": { KEEP_DELETED: "1h", OWNER: kept::owner("1") } },
                "spec": { "persistentVolumeReclaimPolicy": "Delete", "claimRef": { "namespace": "shop", "name": "data" } } });
            keelson_objects::value::merge_patch(&mut volume, &change);
            assert_eq!(
                is_kept_for(
                    &volume,
                    &json!({ "metadata": { "name": "shop", "uid": "1" } }),
                    "data"
                ),
                is_kept,
                "{change}"
            );
        }
    }
}
