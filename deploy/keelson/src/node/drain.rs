//! The pods and volumes of a node that leaves.

use std::time::{Duration, Instant};

use clap::Args;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use keelson_client::local_volumes::state_of;
use keelson_client::{Client, DeleteOptions, ListOptions, Patch, Resource};
use keelson_machine::requests::{unless_gone, volumes_on};
use keelson_objects::surge;
use keelson_terminal::{Error, Result, retry, say};
use keelson_volumes::moves::{FOR_DRAIN, ON_DRAIN, TO_STANDBY};
use serde_json::{Value, json};

use crate::volume::claims::UNFINISHED;
use crate::volume::moves::{Moves, arriving, bound_claim, claims_of};
use crate::volume::{snapshot, standbys};

const PAUSE: Duration = Duration::from_millis(500);

/// What a drain may destroy. The flags are kubectl's.
#[derive(Args, Clone, Copy)]
pub struct AcceptedLosses {
    /// Also evict pods that no controller would replace
    #[arg(long)]
    pub force: bool,
    /// Also evict pods that have an emptyDir, whose data is lost
    #[arg(long)]
    pub delete_emptydir_data: bool,
}

#[derive(Args)]
pub struct Options {
    /// As `kubectl get nodes` shows it
    name: String,
    #[command(flatten)]
    losses: AcceptedLosses,
    /// Evict without waiting for replacements, as kubectl drain does
    #[arg(long)]
    no_surge: bool,
    /// Leave local volumes on the node, as for a reboot. Their pods wait until it is uncordoned,
    /// unless a standby takes over
    #[arg(long)]
    keep_volumes: bool,
    /// How long pods may take to leave, counted from the last progress of a volume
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

/// What a drain does with the node's local volumes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Volumes {
    Stay,
    /// Volumes with a standby switch over to it if they can, and the others stay.
    ToStandbys,
    /// Volumes that have a PersistentVolumeClaim move, if another node can take them.
    MoveIfPossible,
    /// All move, also those of deleted claims, or the drain fails.
    MustMove,
}

struct Resident {
    namespace: String,
    name: String,
    uid: String,
    /// The kind of its controller.
    controller: Option<String>,
    is_leaving: bool,
    has_empty_dir: bool,
    claims: Vec<String>,
}

impl Resident {
    /// Returns true for the pods of DaemonSets and for static pods, which a drain leaves alone.
    fn belongs_to_node(&self) -> bool {
        matches!(self.controller.as_deref(), Some("DaemonSet" | "Node"))
    }
}

async fn residents(
    client: &Client,
    node: &str,
    further_fields: Option<&str>,
) -> Result<Vec<Resident>> {
    let further_fields = further_fields
        .map(|fields| format!(",{fields}"))
        .unwrap_or_default();
    let which = ListOptions::fields(format!("spec.nodeName={node}{further_fields}"));
    let pods = client.all::<Pod>().list(&which).await;
    let resident = |pod: Pod| {
        let claims = claims_of(&pod);
        let mut volumes = pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten());
        let has_empty_dir = volumes.any(|volume| volume.empty_dir.is_some());
        let mut owners = pod.metadata.owner_references.into_iter().flatten();
        Resident {
            namespace: pod.metadata.namespace.unwrap_or_default(),
            name: pod.metadata.name.unwrap_or_default(),
            uid: pod.metadata.uid.unwrap_or_default(),
            controller: owners
                .find(|owner| owner.controller == Some(true))
                .map(|owner| owner.kind),
            is_leaving: pod.metadata.deletion_timestamp.is_some(),
            has_empty_dir,
            claims,
        }
    };
    Ok(pods
        .map_err(|error| Error::tried("list the node's pods", error))?
        .items
        .into_iter()
        .map(resident)
        .collect())
}

async fn unmanaged(client: &Client, node: &str) -> Result<Vec<String>> {
    let mut pods = residents(client, node, Some(UNFINISHED)).await?;
    pods.retain(|pod| pod.controller.is_none() && !pod.is_leaving);
    Ok(pods
        .iter()
        .map(|pod| format!("pod {}/{}", pod.namespace, pod.name))
        .collect())
}

/// Names what would not come back on another node. Without `force`, fails if there is any.
pub async fn refuse_losses(client: &Client, node: &str, force: bool) -> Result<()> {
    let mut losses = unmanaged(client, node).await?;
    losses.extend(arriving(client, node).await?);
    let volumes = client
        .dynamic(&Resource::of::<PersistentVolume>(), "")
        .list(&ListOptions::default())
        .await;
    for volume in volumes
        .map_err(|error| Error::tried("list the volumes", error))?
        .items
    {
        let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
        if ["matchExpressions", "matchFields"]
            .iter()
            .any(|kind| term[kind][0]["values"] == json!([node]))
        {
            losses.push(format!(
                "volume {}",
                volume["metadata"]["name"].as_str().unwrap_or_default()
            ));
        }
    }
    losses.extend(snapshot::on_node(client, node).await?);
    losses.extend(standbys::needed_on(client, node).await?);
    if losses.is_empty() {
        return Ok(());
    }
    if force {
        say!("These are lost with {node}: {}", losses.join(", "));
        return Ok(());
    }
    Err(Error::new(format!("nothing was changed, because these would be lost with {node}: {}", losses.join(", ")))
        .hint("move or delete them first, as --move-volumes does for local volumes but not for snapshots, or give them up with --force"))
}

/// Fails if the node has pods whose eviction would destroy what the user has not given up.
pub async fn refuse_evictions(client: &Client, name: &str, accepted: AcceptedLosses) -> Result<()> {
    let unmanaged = unmanaged(client, name).await?;
    if !unmanaged.is_empty() && !accepted.force {
        let what = format!(
            "nothing was changed, because no controller would replace {}",
            unmanaged.join(", ")
        );
        return Err(Error::new(what).hint("delete them first, or give them up with --force"));
    }
    let mut pods = residents(client, name, Some(UNFINISHED)).await?;
    pods.retain(|pod| pod.has_empty_dir && !pod.is_leaving && !pod.belongs_to_node());
    if pods.is_empty() || accepted.delete_emptydir_data {
        return Ok(());
    }
    Err(Error::new(format!(
        "{name} was not drained, because these pods would lose the data of their emptyDirs"
    ))
    .listing(
        pods.iter()
            .map(|pod| format!("{}/{}", pod.namespace, pod.name))
            .collect(),
    )
    .hint("give it up with --delete-emptydir-data"))
}

async fn cordon(client: &Client, name: &str, accepted: AcceptedLosses) -> Result<()> {
    let nodes = client.all::<Node>();
    if nodes
        .find(name)
        .await
        .map_err(|error| Error::tried("read the node", error))?
        .is_none()
    {
        return Err(Error::new(format!("the cluster has no node {name}"))
            .hint("`kubectl get nodes` shows those that it has"));
    }
    refuse_evictions(client, name, accepted).await?;
    let cordon = Patch::Merge(json!({ "spec": { "unschedulable": true } }));
    nodes
        .patch(name, &cordon)
        .await
        .map_err(|error| Error::tried("cordon the node", error))?;
    say!("{name} is cordoned.");
    Ok(())
}

/// Drains a node that is to be removed, with all of its local volumes.
pub async fn evacuate(
    client: &Client,
    name: &str,
    accepted: AcceptedLosses,
    seconds: u32,
) -> Result<()> {
    cordon(client, name, accepted).await?;
    drain(
        client,
        name,
        Means::Evict,
        Volumes::MustMove,
        seconds,
        |state| say!("  {state}"),
    )
    .await?;
    // The ephemeral volumes are deleted a moment after their pods.
    let started = Instant::now();
    while !volumes_on(client, name).await?.is_empty()
        && started.elapsed().as_secs() < seconds.into()
    {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// `keelson node drain`
pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let name = &options.name;
    cordon(client, name, options.losses).await?;
    let volumes = if options.keep_volumes {
        Volumes::ToStandbys
    } else {
        Volumes::MoveIfPossible
    };
    let means = if options.no_surge {
        Means::Evict
    } else {
        Means::Surge
    };
    drain(client, name, means, volumes, options.timeout, |state| {
        say!("  {state}")
    })
    .await?;
    say!("{name} is drained. To use it again: kubectl uncordon {name}");
    Ok(())
}

/// Requests the moves of the node's volumes. An ephemeral volume ends with its pod, and needs none.
async fn request_moves(client: &Client, moves: &mut Moves<'_>, which: Volumes) -> Result<()> {
    if which == Volumes::Stay {
        return Ok(());
    }
    for volume in volumes_on(client, moves.node).await? {
        if which == Volumes::ToStandbys {
            if state_of(&volume).pair.is_some() {
                moves.request(&volume, TO_STANDBY).await?;
            }
            continue;
        }
        let is_wanted = match bound_claim(&volume)
            .as_ref()
            .and_then(|claim| claim.split_once('/'))
        {
            Some((namespace, name)) => {
                let claim = client
                    .namespaced::<PersistentVolumeClaim>(namespace)
                    .find(name)
                    .await;
                let claim = claim
                    .map_err(|error| Error::tried("read a claim", error))?
                    .unwrap_or_default();
                !claim
                    .metadata
                    .owner_references
                    .iter()
                    .flatten()
                    .any(|owner| owner.kind == "Pod")
            }
            None => which == Volumes::MustMove && volume.metadata.deletion_timestamp.is_none(),
        };
        if is_wanted {
            moves.request(&volume, FOR_DRAIN).await?;
        }
    }
    Ok(())
}

/// Waits until the moves to a cordoned node have been given up or finished.
async fn wait_for_arrivals(client: &Client, node: &str, seconds: u32) -> Result<()> {
    let check = async || match arriving(client, node).await? {
        none if none.is_empty() => Ok(()),
        volumes => Err(Error::new(format!("{node} cannot be drained yet"))
            .listing(volumes)
            .hint("type the command again")),
    };
    retry(Duration::from_secs(seconds.into()), PAUSE, check).await
}

/// Makes the pods leave, and waits for their end. Those that belong to the node itself stay.
/// `report` gets each new state of a pod.
pub async fn drain(
    client: &Client,
    node: &str,
    means: Means,
    volumes: Volumes,
    seconds: u32,
    report: impl Fn(&str),
) -> Result<()> {
    wait_for_arrivals(client, node, seconds).await?;
    let mut moves = Moves::new(client, node);
    request_moves(client, &mut moves, volumes).await?;
    let (mut started, mut staying) = (Instant::now(), Vec::new());
    loop {
        if moves.poll().await? {
            started = Instant::now();
        }
        for (claim, failure) in moves.failed.extract_if(.., |(_, failure)| {
            volumes == Volumes::ToStandbys || (!failure.had_begun && volumes != Volumes::MustMove)
        }) {
            say!(
                "Warning: the volume of {claim} stays, and its pods will wait for {node}: {}",
                failure.message
            );
        }
        let advice = format!(
            "type the command again, or drain with --keep-volumes; or keep the node: kubectl uncordon {node}"
        );
        moves.check().map_err(|error| error.hint(advice))?;
        let mut pods = residents(client, node, Some(UNFINISHED)).await?;
        pods.retain(|pod| !pod.belongs_to_node());
        let before = std::mem::take(&mut staying);
        for pod in &pods {
            let why = if moves.is_copying(&pod.claims) && !pod.is_leaving {
                "runs on while its volume is copied".to_owned()
            } else {
                send_away(client, pod, means)
                    .await
                    .unwrap_or_else(|error| error.to_string())
            };
            staying.push(format!("{}/{} ({why})", pod.namespace, pod.name));
        }
        staying
            .iter()
            .filter(|state| !before.contains(state))
            .for_each(|state| report(state));
        let is_late = started.elapsed().as_secs() >= seconds.into();
        if staying.is_empty() && moves.is_done() {
            // A volume may have arrived, or been provisioned, at the very moment of the cordon.
            request_moves(client, &mut moves, volumes).await?;
        }
        if (staying.is_empty() && moves.is_done()) || (is_late && means == Means::Delete) {
            return Ok(());
        }
        if is_late {
            staying.extend(moves.unfinished());
            let flag = if means == Means::Surge {
                "--no-surge"
            } else {
                "--force"
            };
            return Err(Error::new(format!("pods are still on {node} after {seconds} s: {}", staying.join(", ")))
                .hint(format!(
                    "type the command again, perhaps with {flag}; or keep the node: kubectl uncordon {node}"
                )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the pod's state, or why it ends without a replacement.
async fn send_away(
    client: &Client,
    pod: &Resident,
    means: Means,
) -> Result<String, keelson_client::Error> {
    const ENDING: &str = "ending";
    let pods = client.namespaced::<Pod>(&pod.namespace);
    if pod.is_leaving {
        return Ok(ENDING.to_owned());
    }
    if means == Means::Delete {
        return pods
            .delete(&pod.name, &DeleteOptions::of_uid(&pod.uid))
            .await
            .map(|()| ENDING.to_owned());
    }
    let metadata = json!({ "name": pod.name, "annotations": { surge::ANNOTATION: (means == Means::Surge).to_string(), ON_DRAIN: "false" } });
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata,
        "deleteOptions": { "preconditions": { "uid": pod.uid } } });
    let status: Value = pods
        .create_subresource(&pod.name, "eviction", &eviction)
        .await?;
    Ok(status["message"].as_str().unwrap_or(ENDING).to_owned())
}

/// For a node whose agent will never confirm their end.
pub async fn delete_all(client: &Client, node: &str) -> Result<()> {
    for pod in residents(client, node, None).await? {
        let at_once = DeleteOptions::of_uid(pod.uid).grace_period_seconds(0);
        let pods = client.namespaced::<Pod>(&pod.namespace);
        unless_gone(pods.delete(&pod.name, &at_once))
            .await
            .map_err(|error| Error::tried("delete a pod", error).hint("type the command again"))?;
    }
    Ok(())
}
