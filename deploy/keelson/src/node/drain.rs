//! The pods and volumes of a node that leaves.

use std::time::{Duration, Instant};

use clap::Args;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use keelson_cli::{Error, Result, say};
use keelson_client::{Client, DeleteOptions, ListOptions, PartialObject, Patch, Resource};
use keelson_objects::surge;
use serde_json::{Value, json};

const PAUSE: Duration = Duration::from_millis(500);
const UNFINISHED: &str = ",status.phase!=Succeeded,status.phase!=Failed";

#[derive(Args)]
pub struct Options {
    /// As `kubectl get nodes` shows it
    name: String,
    /// Also evict pods that no controller would replace
    #[arg(long)]
    force: bool,
    /// Evict without waiting for replacements, as kubectl drain does
    #[arg(long)]
    no_surge: bool,
    /// How long pods may take to leave
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Means {
    /// Whatever PodDisruptionBudgets say.
    Delete,
    Evict,
    /// Evict when the replacement is Ready.
    Surge,
}

struct Resident {
    namespace: String,
    name: String,
    uid: String,
    /// The kind of its controller.
    controller: Option<String>,
    is_leaving: bool,
}

async fn residents(client: &Client, node: &str, further_fields: &str) -> Result<Vec<Resident>> {
    let which = ListOptions::fields(format!("spec.nodeName={node}{further_fields}"));
    let pods = client.resource::<PartialObject>(&Resource::of::<Pod>(), "").list(&which).await;
    let resident = |pod: PartialObject| {
        let mut owners = pod.metadata.owner_references.into_iter().flatten();
        Resident {
            namespace: pod.metadata.namespace.unwrap_or_default(),
            name: pod.metadata.name.unwrap_or_default(),
            uid: pod.metadata.uid.unwrap_or_default(),
            controller: owners.find(|owner| owner.controller == Some(true)).map(|owner| owner.kind),
            is_leaving: pod.metadata.deletion_timestamp.is_some(),
        }
    };
    Ok(pods.map_err(|error| Error::tried("list the node's pods", error))?.items.into_iter().map(resident).collect())
}

async fn unmanaged(client: &Client, node: &str) -> Result<Vec<String>> {
    let mut pods = residents(client, node, UNFINISHED).await?;
    pods.retain(|pod| pod.controller.is_none() && !pod.is_leaving);
    Ok(pods.iter().map(|pod| format!("pod {}/{}", pod.namespace, pod.name)).collect())
}

/// Names what would not come back on another node.
pub async fn refuse_losses(client: &Client, node: &str) -> Result<()> {
    let mut losses = unmanaged(client, node).await?;
    let volumes = client.dynamic(&Resource::of::<PersistentVolume>(), "").list(&ListOptions::default()).await;
    for volume in volumes.map_err(|error| Error::tried("list the volumes", error))?.items {
        let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
        if ["matchExpressions", "matchFields"].iter().any(|kind| term[kind][0]["values"] == json!([node])) {
            losses.push(format!("volume {}", volume["metadata"]["name"].as_str().unwrap_or_default()));
        }
    }
    if losses.is_empty() {
        return Ok(());
    }
    Err(Error::new(format!("nothing was changed, because these would be lost with {node}: {}", losses.join(", ")))
        .hint("move or delete them first, or give them up with --force"))
}

/// `keelson node drain`
pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let (nodes, name) = (client.all::<Node>(), &options.name);
    if nodes.find(name).await.map_err(|error| Error::tried("read the node", error))?.is_none() {
        return Err(
            Error::new(format!("the cluster has no node {name}")).hint("`kubectl get nodes` shows those that it has")
        );
    }
    let unmanaged = unmanaged(client, name).await?;
    if !unmanaged.is_empty() && !options.force {
        let what = format!("nothing was changed, because no controller would replace {}", unmanaged.join(", "));
        return Err(Error::new(what).hint("delete them first, or give them up with --force"));
    }
    let cordon = Patch::Merge(json!({ "spec": { "unschedulable": true } }));
    nodes.patch(name, &cordon).await.map_err(|error| Error::tried("cordon the node", error))?;
    say!("{name} is cordoned.");
    let means = if options.no_surge { Means::Evict } else { Means::Surge };
    drain(client, name, means, options.timeout, |state| say!("  {state}")).await?;
    say!("{name} is drained. To use it again: kubectl uncordon {name}");
    Ok(())
}

/// Makes the pods leave, and waits for their end. Those that belong to the node itself stay. `report` gets each new state of a pod.
pub async fn drain(client: &Client, node: &str, means: Means, seconds: u32, report: impl Fn(&str)) -> Result<()> {
    let (started, mut staying) = (Instant::now(), Vec::new());
    loop {
        let mut pods = residents(client, node, UNFINISHED).await?;
        pods.retain(|pod| !matches!(pod.controller.as_deref(), Some("DaemonSet" | "Node")));
        let before = std::mem::take(&mut staying);
        for pod in &pods {
            let why = send_away(client, pod, means).await.unwrap_or_else(|error| error.to_string());
            staying.push(format!("{}/{} ({why})", pod.namespace, pod.name));
        }
        staying.iter().filter(|state| !before.contains(state)).for_each(|state| report(state));
        let is_late = started.elapsed().as_secs() >= seconds.into();
        if staying.is_empty() || (is_late && means == Means::Delete) {
            return Ok(());
        }
        if is_late {
            let flag = if means == Means::Surge { "--no-surge" } else { "--force" };
            return Err(Error::new(format!("pods are still on {node} after {seconds} s: {}", staying.join(", ")))
                .hint(format!(
                    "type the command again, perhaps with {flag}; or keep the node: kubectl uncordon {node}"
                )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the pod's state, or why it ends without a replacement.
async fn send_away(client: &Client, pod: &Resident, means: Means) -> Result<String, keelson_client::Error> {
    const ENDING: &str = "ending";
    let pods = client.namespaced::<Pod>(&pod.namespace);
    if pod.is_leaving {
        return Ok(ENDING.to_owned());
    }
    if means == Means::Delete {
        return pods.delete(&pod.name, &DeleteOptions::of_uid(&pod.uid)).await.map(|()| ENDING.to_owned());
    }
    let metadata =
        json!({ "name": pod.name, "annotations": { surge::ANNOTATION: (means == Means::Surge).to_string() } });
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata,
        "deleteOptions": { "preconditions": { "uid": pod.uid } } });
    let status: Value = pods.create_subresource(&pod.name, "eviction", &eviction).await?;
    Ok(status["message"].as_str().unwrap_or(ENDING).to_owned())
}

/// For a node whose agent will never confirm their end.
pub async fn delete_all(client: &Client, node: &str) -> Result<()> {
    for pod in residents(client, node, "").await? {
        let at_once = DeleteOptions::of_uid(pod.uid).grace_period_seconds(0);
        unless_gone("delete a pod", client.namespaced::<Pod>(&pod.namespace).delete(&pod.name, &at_once).await)?;
    }
    Ok(())
}

pub fn unless_gone(what: &str, outcome: Result<(), keelson_client::Error>) -> Result<()> {
    match outcome {
        Err(error) if !error.is_not_found() => Err(Error::tried(what, error).hint("type the command again")),
        _ => Ok(()),
    }
}
