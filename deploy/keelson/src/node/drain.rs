//! The pods and volumes of a node that leaves.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use keelson_client::{Client, DeleteOptions, ListOptions, PartialObject, Resource};
use serde_json::{Value, json};

use crate::error::{Error, Result};

const PAUSE: Duration = Duration::from_millis(500);
const UNFINISHED: &str = ",status.phase!=Succeeded,status.phase!=Failed";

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

/// Names what would not come back on another node.
pub async fn refuse_losses(client: &Client, node: &str) -> Result<()> {
    let mut pods = residents(client, node, UNFINISHED).await?;
    pods.retain(|pod| pod.controller.is_none() && !pod.is_leaving);
    let mut losses: Vec<String> = pods.iter().map(|pod| format!("pod {}/{}", pod.namespace, pod.name)).collect();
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

/// Evicts the pods, or with `force` deletes them, and waits for their end. Those that belong to the node itself stay.
pub async fn drain(client: &Client, node: &str, force: bool, seconds: u32) -> Result<()> {
    let started = Instant::now();
    loop {
        let mut pods = residents(client, node, UNFINISHED).await?;
        pods.retain(|pod| !matches!(pod.controller.as_deref(), Some("DaemonSet" | "Node")));
        let mut staying = Vec::new();
        for pod in &pods {
            let why =
                send_away(client, pod, force).await.map_or_else(|error| error.to_string(), |()| "ending".to_owned());
            staying.push(format!("{}/{} ({why})", pod.namespace, pod.name));
        }
        let is_late = started.elapsed().as_secs() >= seconds.into();
        if staying.is_empty() || (is_late && force) {
            return Ok(());
        }
        if is_late {
            return Err(Error::new(format!("pods are still on {node} after {seconds} s: {}", staying.join(", ")))
                .hint(format!(
                    "type the command again, perhaps with --force; or keep the node: kubectl uncordon {node}"
                )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn send_away(client: &Client, pod: &Resident, force: bool) -> std::result::Result<(), keelson_client::Error> {
    let pods = client.namespaced::<Pod>(&pod.namespace);
    if pod.is_leaving {
        return Ok(());
    }
    if force {
        return pods.delete(&pod.name, &DeleteOptions::of_uid(&pod.uid)).await;
    }
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod.name },
        "deleteOptions": { "preconditions": { "uid": pod.uid } } });
    pods.create_subresource::<_, Value>(&pod.name, "eviction", &eviction).await.map(drop)
}

/// For a node whose agent will never confirm their end.
pub async fn delete_all(client: &Client, node: &str) -> Result<()> {
    for pod in residents(client, node, "").await? {
        let at_once = DeleteOptions::of_uid(pod.uid).grace_period_seconds(0);
        unless_gone("delete a pod", client.namespaced::<Pod>(&pod.namespace).delete(&pod.name, &at_once).await)?;
    }
    Ok(())
}

pub fn unless_gone(what: &str, outcome: std::result::Result<(), keelson_client::Error>) -> Result<()> {
    match outcome {
        Err(error) if !error.is_not_found() => Err(Error::tried(what, error).hint("type the command again")),
        _ => Ok(()),
    }
}
