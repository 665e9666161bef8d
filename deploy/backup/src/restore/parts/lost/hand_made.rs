//! Gives a hand-made volume its data back at its own path, on its own node. A path that has data
//! stays as it is.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::{annotation, reference};
use keelson_terminal::{Error, Result, output, say};
use keelson_volumes::copier::{COPIES_PATHS, Job, Occupancy, Restored, Size};
use keelson_volumes::storage::directories::NODE;

use super::super::target::{Target, request};
use super::super::{checks, plan};
use crate::volumes::copier::Agent;
use crate::volumes::{Record, Repository, Rights};

/// `path` is that of the cluster's PersistentVolume, or of the backup's if the cluster has lost
/// that.
pub async fn restore(
    target: &Target<'_>,
    node: &Node,
    agent: &Agent,
    record: &Record,
    claim: &PersistentVolumeClaim,
    path: &str,
) -> Result<()> {
    let (title, node_name) = (record.title(), plan::name(&node.metadata));
    if annotation(&node.metadata, COPIES_PATHS).is_none() {
        return Err(
            Error::new(format!("the node {node_name} runs an earlier release"))
                .hint("type `keelson upgrade` there"),
        );
    }
    let present = target.volumes.get(record.volume_name());
    let uid = present
        .unwrap_or(&record.volume)
        .metadata
        .uid
        .clone()
        .unwrap_or_default();
    let found = agent.inspect_path(path).await?;
    let mut is_new = false;
    if found.occupancy == Occupancy::Occupied {
        agent
            .run::<()>(&title, &Job::ReleasePath { uid }, &mut [])
            .await?;
    } else {
        let snapshot = target.options.copy_in(record)?.snapshot.clone();
        require_room(target, record, node_name, found.room).await?;
        let (key, skips_damage) = (record.key.clone(), target.options.allow_partial);
        let job = Job::RestorePath {
            key,
            snapshot,
            path: path.to_owned(),
            uid,
            skips_damage,
        };
        let repository = Repository::new(target.objects, &record.repository, Rights::Read);
        let restored: Restored = agent.run(&title, &job, &mut [repository]).await?;
        record.warn_of_shortcomings(&restored.damage);
        is_new = restored.is_new;
    }
    if is_new {
        say!("{title}: restored on {node_name} in {path}");
        if target.options.volumes {
            say!("{title}: delete any pod that has kept running with the lost directory");
        }
    } else {
        say!("{title}: {node_name} has data in {path}, which stays as it is");
        if record
            .copied
            .as_ref()
            .is_ok_and(|copied| copied.lineage != found.lineage)
        {
            output::warn(format_args!(
                "Warning: {path} is not the directory that was backed up, and may not have its data. To get the backup's, \
                 stop the pods of {title}, empty the directory, and restore with --volumes."
            ));
        }
    }
    if present.is_none() {
        request(
            "create the volume",
            target.client.all().create(&recreated(record, claim)),
        )
        .await?;
    }
    Ok(())
}

async fn require_room(
    target: &Target<'_>,
    record: &Record,
    node: &str,
    room: Option<Size>,
) -> Result<()> {
    let needed = match record
        .size()
        .filter(|most| room.is_none_or(|room| most.fits(room)))
    {
        Some(most) => most,
        None => checks::read_source(target.objects, record, "", target.options).await?,
    };
    checks::require_room(node, needed, room)
        .map_err(|error| error.hint("mount its disk, or free some space there"))
}

/// Returns the record's PersistentVolume as the user had made it, bound to the claim.
fn recreated(record: &Record, claim: &PersistentVolumeClaim) -> PersistentVolume {
    let (mut metadata, mut spec) = (
        plan::inherited(record.volume.metadata.clone()),
        record.volume.spec.clone(),
    );
    metadata.labels.get_or_insert_default().remove(NODE);
    spec.get_or_insert_default().claim_ref = Some(reference(claim));
    PersistentVolume {
        metadata,
        spec,
        status: None,
    }
}
