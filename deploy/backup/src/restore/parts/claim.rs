//! Restores one claim, always into a new volume.

use k8s_openapi::api::core::v1::{
    Namespace, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
};
use keelson_client::storage::{claim_of, volume_name};
use keelson_client::{DeleteOptions, ListOptions};
use keelson_machine::cluster::Layout;
use keelson_objects::meta;
use keelson_terminal::{Error, Result, retry, say};

use super::reservation::Reservation;
use super::target::{API_TIMEOUT, POLL, Target, request};
use super::{checks, plan};
use crate::verify;
use crate::volumes::Record;

pub async fn restore(target: &Target<'_>, backup: &Layout, record: &Record) -> Result<()> {
    target.options.copy_in(record)?;
    let (namespace, name) = (
        record.namespace(),
        target
            .options
            .new_name
            .as_deref()
            .unwrap_or(record.claim_name()),
    );
    let found = request(
        "read the claim's namespace",
        target.client.all::<Namespace>().get(namespace),
    )
    .await;
    let namespace_uid = found
        .map_err(|error| error.hint("create it, or restore all of it with --namespace"))?
        .metadata
        .uid;
    let claims = target.client.namespaced::<PersistentVolumeClaim>(namespace);
    let present = request("read the claim", claims.find(name)).await?;
    let mut claim = plan::unbound(present.as_ref().unwrap_or(&record.claim), name);
    let reserved = target
        .reserved_for(&claim)?
        .map(|volume| plan::name(&volume.metadata));
    let replaced = present
        .as_ref()
        .filter(|present| reserved.is_none() || volume_name(present) != reserved);
    if replaced.is_some() {
        if !target.options.overwrite {
            return Err(
                Error::new(format!("the claim {namespace}/{name} exists")).hint(
                    "restore it beside that one with --as NAME, or in its place with --overwrite",
                ),
            );
        }
        require_unused(target, namespace, name).await?;
    }
    if present.is_none() || replaced.is_some() {
        checks::require_admission(target.layout, &target.client, &claim, replaced.is_some())
            .await?;
    }

    let home = target.home(
        present
            .as_ref()
            .and_then(volume_name)
            .unwrap_or(record.volume_name()),
        record,
    );
    let reservation = Reservation::plan(target, &claim, record, home, &[]).await?;
    reservation.create(target).await?;
    let (new, namespace_uid) = (reservation.name(), namespace_uid.unwrap_or_default());
    claim.spec.get_or_insert_default().volume_name = Some(new.to_owned());
    let restored = async {
        if let Some(replaced) = replaced {
            reservation.fill(target).await?;
            target
                .bind(
                    new,
                    &replace(target, replaced, claim).await?,
                    &namespace_uid,
                )
                .await?;
        } else {
            // The claim comes first, so that no controller creates an empty one of its name
            // meanwhile.
            let created = if let Some(own) = &present {
                own
            } else {
                &request("create the claim", claims.create(&claim)).await?
            };
            target.bind(new, created, &namespace_uid).await?;
            reservation.fill(target).await?;
        }
        let backed_up = || {
            (name == record.claim_name())
                .then(|| as_stored(backup, record))
                .flatten()
        };
        if let Some(earlier) = replaced.cloned().or_else(backed_up) {
            request(
                "restore the claim's field managers",
                claims.patch(name, &plan::managers_back(&earlier.metadata)),
            )
            .await?;
        }
        target.set_restoring(new, false).await
    };
    restored.await.inspect_err(|_| {
        say!("The same command goes on with the volume {new}. To give up, delete that and any claim that names it.")
    })?;
    say!("Restored the claim {namespace}/{name}.");
    for earlier in target
        .volumes
        .values()
        .filter(|volume| is_left_by(volume, namespace, name, present.as_ref()))
    {
        say!(
            "The volume {} of an earlier claim of that name may have newer data than the backup. Before it is erased, see \
             \"Get a deleted claim's data back\" in docs/tasks/storage.md.",
            plan::name(&earlier.metadata)
        );
    }
    Ok(())
}

/// Returns true if the volume still has the data of a deleted claim of this name. The volume may
/// not be Released yet.
fn is_left_by(
    volume: &PersistentVolume,
    namespace: &str,
    name: &str,
    present: Option<&PersistentVolumeClaim>,
) -> bool {
    let is_earlier = |claim: &ObjectReference| {
        (claim.namespace.as_deref(), claim.name.as_deref()) == (Some(namespace), Some(name))
            && claim.uid.is_some()
            && present.is_none_or(|present| present.metadata.uid != claim.uid)
    };
    claim_of(volume).is_some_and(is_earlier) && volume.metadata.deletion_timestamp.is_none()
}

/// Returns the claim from the backup's store, with its field managers. Its data is restored also if
/// the store cannot be decrypted here.
fn as_stored(backup: &Layout, record: &Record) -> Option<PersistentVolumeClaim> {
    let objects = verify::objects_of_namespace(backup, record.namespace()).ok()?;
    serde_json::from_value(
        objects
            .into_iter()
            .find(|it| Some(meta::uid(it)) == record.claim.metadata.uid.as_deref())?,
    )
    .ok()
}

/// A claim cannot change its volume, so it is deleted and created again.
async fn replace(
    target: &Target<'_>,
    old: &PersistentVolumeClaim,
    mut new: PersistentVolumeClaim,
) -> Result<PersistentVolumeClaim> {
    let (namespace, name) = (
        old.metadata.namespace.as_deref().unwrap_or_default(),
        plan::name(&old.metadata),
    );
    require_unused(target, namespace, name).await?;
    let claims = target.client.namespaced::<PersistentVolumeClaim>(namespace);
    // It may have got a volume during the restore.
    let old = request("read the claim", claims.get(name)).await?;
    if let Some(earlier) = volume_name(&old) {
        target.retain(earlier).await?;
        say!(
            "The claim's earlier data stays in the volume {earlier}; docs/tasks/volume-backups.md says how to erase it."
        );
    }
    request(
        "delete the claim",
        claims.delete(
            name,
            &DeleteOptions::of_uid(old.metadata.uid.unwrap_or_default()),
        ),
    )
    .await?;
    new.metadata.owner_references = old.metadata.owner_references;
    let created = retry(API_TIMEOUT, POLL, async || {
        request("create the claim", claims.create(&new)).await
    })
    .await;
    created.map_err(|error| {
        error.hint("the earlier claim is deleted: remove the cause, and type the command again before its pods start")
    })
}

async fn require_unused(target: &Target<'_>, namespace: &str, claim: &str) -> Result<()> {
    let pods = request(
        "list the pods",
        target
            .client
            .namespaced::<Pod>(namespace)
            .list(&ListOptions::default()),
    )
    .await?
    .items;
    match pods.iter().find(|pod| plan::uses(pod, claim)) {
        None => Ok(()),
        Some(pod) => Err(Error::new(format!(
            "the pod {} uses the claim {namespace}/{claim}",
            plan::name(&pod.metadata)
        ))
        .hint("scale its workload to 0 or delete it, and type the command again")),
    }
}
