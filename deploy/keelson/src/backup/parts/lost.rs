//! Gives the cluster's volumes their data where it is missing, on their own nodes or on others. A directory that exists stays as it is.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use keelson_cli::{Error, Result, output, say};
use keelson_client::local_volumes::image_mode;
use keelson_client::storage::volume_name;
use keelson_client::{DeleteOptions, ListOptions, Patch, reference};
use keelson_copier::Job;
use keelson_objects::storage::sized::{self, ROLL_BACK_TO};
use keelson_supervisor::backup::volumes::copier::Agent;
use keelson_supervisor::backup::volumes::{Contents, Record};
use serde_json::{Value, json};

use super::target::{Target, request};
use super::{plan, pushed};

const PARALLEL_NODES: usize = 8;

type Wanted<'a> = (&'a Record, PersistentVolumeClaim);

pub async fn restore(target: &Target<'_>, contents: &Contents) -> Result<()> {
    contents.left_out.iter().for_each(output::warn);
    if !contents.has_data() {
        return Err(Error::new("the backup has no volumes").hint("name one that was taken with --volumes"));
    }
    let mut by_node: BTreeMap<&str, Vec<Wanted<'_>>> = BTreeMap::new();
    for record in &contents.records {
        let claims = target.client.namespaced::<PersistentVolumeClaim>(record.namespace());
        match request("read a claim", claims.find(record.claim_name())).await? {
            Some(claim) if volume_name(&claim) == Some(record.volume_name()) => {
                by_node.entry(target.home(record.volume_name(), record)).or_default().push((record, claim));
            }
            _ => say!(
                "{}: skipped, since the claim is gone or has another volume now; --claim restores it",
                record.title()
            ),
        }
    }
    let nodes = futures::stream::iter(by_node).map(|(home, wanted)| of_node(target, home, wanted));
    let (mut failures, images) =
        tokio::join!(nodes.buffer_unordered(PARALLEL_NODES).concat(), pushed::restore_listed(target, contents));
    failures.extend(images.unwrap_or_else(|error| vec![error.to_string()]));
    if failures.is_empty() {
        return Ok(());
    }
    Err(Error::new("the cluster runs, but not all volumes and images are restored, and their pods wait")
        .listing(failures)
        .hint("remove the cause and type the command again; to take them from another backup: keelson restore OTHER --volumes"))
}

/// Returns what has failed.
async fn of_node(target: &Target<'_>, home: &str, wanted: Vec<Wanted<'_>>) -> Vec<String> {
    let destination = target.destination(home);
    let reached = match destination != home && target.reach_now(home).await.is_ok() {
        true => Err(Error::new("the node runs, and may have newer data").hint("stop it, or leave --move out")),
        false => target.reach(destination).await,
    };
    let (node, agent) = match reached {
        Ok(reached) => reached,
        Err(error) => return vec![format!("{} volume(s) of {home}: {error}", wanted.len())],
    };
    let mut failures = Vec::new();
    for (record, claim) in &wanted {
        let restored = one(target, &node, &agent, record, claim).await;
        failures.extend(restored.err().map(|error| format!("{}: {error}", record.title())));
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
    if let Some(to) = target.moved_to(node, agent, record).await? {
        target.reach(&to).await?;
        say!("{}: it has left for {to} since, and its data stays as it is", record.title());
        return Ok(());
    }
    let present = target.volumes.get(name);
    let recorded = target.volume_for(claim, record).await?;
    let mut volume = plan::placed(present.unwrap_or(&recorded), node, reference(claim))?;
    if agent.run(&record.title(), &Job::Has { name: name.to_owned() }, &mut []).await? {
        say!("{}: {node_name} has its directory, which stays as it is", record.title());
    } else {
        target.size_image(&mut volume, record, target.home(name, record)).await?;
        if image_mode(&volume).is_some() {
            reset_image(target, record, &volume).await?;
        }
        target.set_restoring(name, true).await?;
        if let Err(error) = target.fill(agent, &volume, record).await {
            // The volume shows as lost again.
            return target.set_restoring(name, false).await.and(Err(error));
        }
        if target.options.volumes {
            say!("{}: delete any pod that has kept running with the lost directory", record.title());
        }
    }
    if !present.is_some_and(|present| plan::is_same_directory(present, &volume)) {
        // A volume's node and path cannot be changed. Its claim is Lost for a moment, and then binds to the new one of that name.
        let volumes = target.client.all::<PersistentVolume>();
        if present.is_some() {
            target.retain(name).await?;
            request("delete the earlier volume", volumes.delete(name, &DeleteOptions::default())).await?;
            target.patch_volume(name, json!({"metadata": {"finalizers": null}})).await?;
        }
        request("create the volume", volumes.create(&volume)).await?;
    }
    target.set_restoring(name, false).await?;
    move_pods(target, record, node_name).await
}

/// Withdraws what was asked of the lost image, so that no rollback replaces the restored data, and writes the new image's capacity.
async fn reset_image(target: &Target<'_>, record: &Record, volume: &PersistentVolume) -> Result<()> {
    let claims = target.client.namespaced::<PersistentVolumeClaim>(record.namespace());
    let no_rollback = Patch::Merge(json!({"metadata": {"annotations": {ROLL_BACK_TO: null}}}));
    request("annotate the claim", claims.patch(record.claim_name(), &no_rollback)).await?;
    let annotations = Value::from_iter(sized::ANNOTATIONS.map(|key| (key, Value::Null)));
    let capacity = volume.spec.as_ref().map(|spec| &spec.capacity);
    let patch = json!({"metadata": {"annotations": annotations}, "spec": {"capacity": capacity}});
    target.patch_volume(record.volume_name(), patch).await
}

/// Their node is lost, and would never confirm that they have ended.
async fn move_pods(target: &Target<'_>, record: &Record, node: &str) -> Result<()> {
    let pods = target.client.namespaced::<Pod>(record.namespace());
    let all = request("list the pods", pods.list(&ListOptions::default())).await?.items;
    for pod in all.into_iter().filter(|pod| plan::uses(pod, record.claim_name()) && plan::is_stranded(pod, node)) {
        let name = plan::name(&pod.metadata).to_owned();
        let at_once =
            DeleteOptions { grace_period_seconds: Some(0), uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
        request(&format!("delete the pod {name}"), pods.delete(&name, &at_once)).await?;
        if let Some(successor) = plan::successor(pod) {
            request(&format!("create the pod {name} again"), pods.create(&successor)).await?;
        }
    }
    Ok(())
}
