//! Gives the cluster's volumes their data where it is missing, on their own nodes or on others. A
//! copy that is in use stays as it is, and one that is left over from an earlier time is retired.

mod hand_made;

use std::collections::BTreeMap;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use keelson_client::local_volumes::{image_mode, shape, state_of};
use keelson_client::storage::volume_name;
use keelson_client::{DeleteOptions, ListOptions, Patch, annotation, reference};
use keelson_machine::requests::unless_gone;
use keelson_terminal::{Error, Result, output, say};
use keelson_volumes::copier::{Fill, Inspection, RestoreOptions, Size};
use keelson_volumes::lineage::Verdict;
use keelson_volumes::moves::{ARRIVAL, Arrival};
use keelson_volumes::standby::Freshness;
use keelson_volumes::storage::backups::LINEAGE;
use keelson_volumes::storage::kept;
use keelson_volumes::storage::sized::ROLL_BACK_TO;
use keelson_volumes::{image, next_generation};
use serde_json::{Value, json};

use super::target::{Target, request};
use super::{checks, images, plan, pushed};
use crate::volumes::copier::Agent;
use crate::volumes::{Contents, Record};

const PARALLEL_NODES: usize = 8;

type Wanted<'a> = (&'a Record, PersistentVolumeClaim);

pub async fn restore(target: &Target<'_>, contents: &Contents) -> Result<()> {
    contents.left_out.iter().for_each(output::warn);
    for (claim, reason) in &contents.lacking {
        output::warn(format_args!(
            "Warning: the backup has no data of the claim {claim}: {reason}."
        ));
    }
    if !contents.has_data() {
        return Err(Error::new("the backup has no volumes")
            .hint("name one that was taken without --no-volumes"));
    }
    let mut by_node: BTreeMap<&str, Vec<Wanted<'_>>> = BTreeMap::new();
    for record in &contents.records {
        let claims = target
            .client
            .namespaced::<PersistentVolumeClaim>(record.namespace());
        match request("read a claim", claims.find(record.claim_name())).await? {
            Some(claim) if volume_name(&claim) == Some(record.volume_name()) => {
                by_node
                    .entry(target.home(record.volume_name(), record))
                    .or_default()
                    .push((record, claim));
            }
            _ => say!(
                "{}: skipped, since the claim is gone or has another volume now; --claim restores it",
                record.title()
            ),
        }
    }
    let nodes = futures::stream::iter(by_node).map(|(home, wanted)| of_node(target, home, wanted));
    let (mut failures, images) = tokio::join!(
        nodes.buffer_unordered(PARALLEL_NODES).concat(),
        pushed::restore_listed(target, contents)
    );
    failures.extend(images.unwrap_or_else(|error| vec![error.to_string()]));
    if failures.is_empty() {
        return Ok(());
    }
    Err(Error::new("the cluster runs, but not all volumes and images are restored")
        .listing(failures)
        .hint("remove the cause and type the command again; to take them from another backup: keelson restore OTHER --volumes"))
}

/// Returns what has failed.
async fn of_node(target: &Target<'_>, home: &str, wanted: Vec<Wanted<'_>>) -> Vec<String> {
    let destination = target.destination(home);
    let reached = match destination != home && target.reach_now(home).await.is_ok() {
        true => Err(Error::new("the node runs, and may have newer data")
            .hint("stop it, or leave --move out")),
        false => target.reach(destination).await,
    };
    let (node, agent) = match reached {
        Ok(reached) => reached,
        Err(error) => return vec![format!("{} volume(s) of {home}: {error}", wanted.len())],
    };
    let mut failures = Vec::new();
    for (record, claim) in &wanted {
        let restored = one(target, &node, &agent, record, claim).await;
        failures.extend(
            restored
                .err()
                .map(|error| format!("{}: {error}", record.title())),
        );
    }
    failures
}

async fn one(
    target: &Target<'_>,
    node: &Node,
    agent: &Agent,
    record: &Record,
    claim: &PersistentVolumeClaim,
) -> Result<()> {
    let (name, node_name) = (record.volume_name(), plan::name(&node.metadata));
    let present = target.volumes.get(name);
    // On another node, the path may mean something else. There the volume becomes a provisioned
    // one.
    let is_at_home = node_name == target.home(name, record);
    if let Some(path) =
        Record::hand_made_path(present.unwrap_or(&record.volume)).filter(|_| is_at_home)
    {
        return hand_made::restore(target, node, agent, record, claim, path).await;
    }
    if let Some(to) = target.moved_to(node, agent, record).await? {
        target.reach(&to).await?;
        say!(
            "{}: it has left for {to} since, and its data stays as it is",
            record.title()
        );
        return Ok(());
    }
    let recorded = target.volume_for(claim, record).await?;
    let mut volume = plan::placed(present.unwrap_or(&recorded), node, reference(claim))?;
    let found = agent.inspect(name, fill_on(target, node_name)).await?;
    if found.has_copy && stays(target, record, &volume, &found)? {
        say!(
            "{}: {node_name} has its directory, which stays as it is; --claim with --overwrite replaces it",
            record.title()
        );
    } else {
        spare_standby(target, record, node_name).await?;
        write(target, agent, record, &mut volume, &found).await?;
        if !is_at_home {
            begin_generation(&mut volume, present);
        }
    }
    if !present.is_some_and(|present| plan::is_same_directory(present, &volume)) {
        // A volume's node and path cannot be changed. Its claim is Lost for a moment, and then
        // binds to the new one of that name.
        let volumes = target.client.all::<PersistentVolume>();
        if present.is_some() {
            target.retain(name).await?;
            request(
                "delete the earlier volume",
                volumes.delete(name, &DeleteOptions::default()),
            )
            .await?;
            target
                .patch_volume(name, json!({"metadata": {"finalizers": null}}))
                .await?;
        }
        request("create the volume", volumes.create(&volume)).await?;
    }
    target.set_restoring(name, false).await?;
    move_pods(target, record, node_name).await
}

/// Gives a volume that is restored on another node a later generation than all before. Otherwise
/// the image that is left on its old node would count as newer.
fn begin_generation(volume: &mut PersistentVolume, earlier: Option<&PersistentVolume>) {
    let now = jiff::Timestamp::now();
    let generation = next_generation(
        earlier.map(state_of).as_slice(),
        now.as_microsecond().unsigned_abs(),
    );
    let arrival = json!(Arrival {
        generation,
        at: now.as_second()
    });
    volume
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(ARRIVAL.to_owned(), arrival.to_string());
}

/// Fails if the volume is to be restored on another node while its standby has a copy, which would
/// then be retired as a leftover.
async fn spare_standby(target: &Target<'_>, record: &Record, node: &str) -> Result<()> {
    let present = request(
        "read a volume",
        target.client.all().find(record.volume_name()),
    )
    .await?;
    let (volume, title) = (state_of(&present.unwrap_or_default()), record.title());
    match volume.standby().filter(|_| volume.node != node && volume.freshness() != Freshness::Missing) {
        Some(standby) if target.reach_now(standby).await.is_ok() => Err(Error::new(format!(
            "its standby on {standby} may be newer than the backup"
        ))
        .hint(format!(
            "to use that copy: keelson volume failover {title}; to give it up, restore with --claim {title} --overwrite"
        ))),
        _ => Ok(()),
    }
}

/// A lost volume may fill its disk as far as it could before, unless that would erase the data of a
/// deleted claim.
fn fill_on(target: &Target<'_>, node: &str) -> Fill {
    let mut volumes = target
        .volumes
        .values()
        .filter(|it| plan::node_of(it) == Some(node))
        .map(|it| json!(it));
    let has_kept =
        volumes.any(|volume| volume["status"]["phase"] == "Released" && kept::is_kept(&volume));
    if has_kept {
        Fill::BelowErasure
    } else {
        Fill::BelowEviction
    }
}

/// Returns whether the copy that the node of `volume` has is the volume's data. Fails if only a
/// person can decide that.
fn stays(
    target: &Target<'_>,
    record: &Record,
    volume: &PersistentVolume,
    found: &Inspection,
) -> Result<bool> {
    let (title, node, lineage) = (
        record.title(),
        plan::node_of(volume).unwrap_or_default(),
        found.lineage.as_ref(),
    );
    let present = target.volumes.get(record.volume_name());
    if node != target.home(record.volume_name(), record) {
        let state = present.map(state_of).unwrap_or_default();
        if state.standby() == Some(node) && state.freshness() == Freshness::Ahead {
            return Ok(true);
        }
        let last_restore =
            present.and_then(|present| annotation(&present.metadata, LINEAGE)?.parse().ok());
        let verdict = Verdict::elsewhere(
            lineage,
            &target.options.copy_in(record)?.lineage(),
            last_restore,
        );
        return Ok(verdict == Verdict::Current && found.fault.is_none());
    }
    let remedy = format!(
        "to replace it, stop its pods and restore with --claim {title} --overwrite, which keeps that copy"
    );
    if let Some(fault) = &found.fault {
        return Err(Error::new(format!("its image on {node} is damaged: {fault}")).hint(remedy));
    }
    let Ok(copied) = &record.copied else {
        return Ok(true);
    };
    // A failover of release 0.7.0 leaves no record.
    let expects_record = copied.lineage.is_some() && image_mode(volume).is_none();
    match Verdict::at_home(lineage, &copied.lineage()) {
        Verdict::Behind => {
            return Err(
                Error::new(format!("the copy on {node} is older than the backup")).hint(remedy),
            );
        }
        Verdict::Doubtful if lineage.is_some() || expects_record => {
            output::warn(format_args!(
                "Warning: {title} on {node} may not have the data of this backup; {remedy}."
            ));
        }
        _ => {}
    }
    Ok(true)
}

/// Writes the record's data, after it has made sure of the room.
async fn write(
    target: &Target<'_>,
    agent: &Agent,
    record: &Record,
    volume: &mut PersistentVolume,
    found: &Inspection,
) -> Result<()> {
    let (name, fill) = (
        record.volume_name(),
        fill_on(target, plan::node_of(volume).unwrap_or_default()),
    );
    let options = RestoreOptions {
        displaces: found.has_copy,
        fill,
        ..target.options.for_copier(record)?
    };
    // Nothing shows of the copy until it is whole, so pods need not wait for the data to be read
    // twice.
    let fits = |most: &Size| match shape(volume) {
        Some(image) => images::capacity_for(image.mode, *most) <= image.capacity,
        None => found.room.is_none_or(|room| most.fits(room)),
    };
    let files = match record.size().filter(fits) {
        Some(most) => most,
        None => checks::read_source(target.objects, record, "", target.options).await?,
    };
    images::grow_to_hold(volume, &record.volume, files);
    target
        .require_room(volume, files, found.room, target.home(name, record))
        .await?;
    if image_mode(volume).is_some() {
        reset_image(target, record, volume).await?;
    }
    let lineage = options
        .lineage
        .as_ref()
        .map(|lineage| lineage.id().to_string())
        .unwrap_or_default();
    target
        .patch_volume(
            name,
            json!({"metadata": {"annotations": {LINEAGE: lineage}}}),
        )
        .await?;
    volume
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(LINEAGE.to_owned(), lineage);
    target.set_restoring(name, true).await?;
    let error = match target.fill(agent, volume, record, options).await {
        Ok(false) if found.has_copy => Error::new("the node has kept a copy that may be outdated")
            .hint("see `keelson volumes`"),
        Err(error) => error,
        Ok(_) => {
            if target.options.volumes {
                say!(
                    "{}: delete any pod that has kept running with the lost directory",
                    record.title()
                );
            }
            return Ok(());
        }
    };
    // The volume shows as lost again.
    target.set_restoring(name, false).await.and(Err(error))
}

/// Withdraws what was asked of the lost image, so that no rollback replaces the restored data, and
/// writes the new image's capacity.
async fn reset_image(
    target: &Target<'_>,
    record: &Record,
    volume: &PersistentVolume,
) -> Result<()> {
    let claims = target
        .client
        .namespaced::<PersistentVolumeClaim>(record.namespace());
    let no_rollback = Patch::Merge(json!({"metadata": {"annotations": {ROLL_BACK_TO: null}}}));
    request(
        "annotate the claim",
        claims.patch(record.claim_name(), &no_rollback),
    )
    .await?;
    let annotations = Value::from_iter(image::ANNOTATIONS.map(|key| (key, Value::Null)));
    let capacity = volume.spec.as_ref().map(|spec| &spec.capacity);
    let patch = json!({"metadata": {"annotations": annotations}, "spec": {"capacity": capacity}});
    target.patch_volume(record.volume_name(), patch).await
}

/// Their node is lost, and would never confirm that they have ended.
async fn move_pods(target: &Target<'_>, record: &Record, node: &str) -> Result<()> {
    let pods = target.client.namespaced::<Pod>(record.namespace());
    let all = request("list the pods", pods.list(&ListOptions::default()))
        .await?
        .items;
    for pod in all
        .into_iter()
        .filter(|pod| plan::uses(pod, record.claim_name()) && plan::is_stranded(pod, node))
    {
        let name = plan::name(&pod.metadata).to_owned();
        let at_once = DeleteOptions {
            grace_period_seconds: Some(0),
            uid: pod.metadata.uid.clone(),
            ..DeleteOptions::default()
        };
        request(
            &format!("delete the pod {name}"),
            unless_gone(pods.delete(&name, &at_once)),
        )
        .await?;
        let managers = plan::managers_back(&pod.metadata);
        if let Some(successor) = plan::successor(pod) {
            request(
                &format!("create the pod {name} again"),
                pods.create(&successor),
            )
            .await?;
            request(
                "restore a pod's field managers",
                pods.patch(&name, &managers),
            )
            .await?;
        }
    }
    Ok(())
}
