//! `keelson volume move`.

use std::collections::BTreeSet;

use clap::Args;
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{is_shared, node_of, state_of};
use keelson_client::{Client, Patch};
use keelson_machine::requests::{POLL, volumes_on};
use keelson_terminal::{Error, Result, say};
use keelson_volumes::moves::{ANY_NODE, REQUEST};
use serde_json::json;

use super::claims::{Bound, ClaimName, require_replaceable, unfinished_pods};
use super::moves::{Moves, bound_claim, claims_of};

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    claim: ClaimName,
    /// The new node [default: the one that the scheduler finds best]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Also evict pods that no controller would replace
    #[arg(long)]
    force: bool,
    /// Give up a move that is under way
    #[arg(long, conflicts_with_all = ["to", "force"])]
    cancel: bool,
}

pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let key = options.claim.key();
    let (namespace, claim) = (&key.namespace, &key.name);
    let volume = Bound::read(client, &key).await?.volume;
    let node = node_of(&volume).ok_or_else(|| {
        Error::new(format!(
            "{claim} is not a volume of the built-in provisioners, and cannot move"
        ))
    })?;
    let state = state_of(&volume).moves;
    if options.cancel {
        return cancel(client, &group_of(client, &volume, namespace, true).await?).await;
    }
    let under_way = state
        .current
        .as_ref()
        .map(|current| current.to.as_str())
        .or(state.request.as_deref());
    if let Some((wanted, other)) = options.to.as_deref().zip(under_way)
        && wanted != other
    {
        return Err(
            Error::new(format!("{claim} is moving already: {}", state.progress()))
                .hint("wait, or give that up with --cancel"),
        );
    }
    if options.to.as_deref() == Some(node) {
        say!("The volume is on {node}.");
        return Ok(());
    }
    let mut moves = Moves::new(client, node);
    for member in group_of(client, &volume, namespace, options.force).await? {
        moves
            .request(&member, options.to.as_deref().unwrap_or(ANY_NODE))
            .await?;
    }
    say!(
        "Moving off {node}. The move goes on if you interrupt this command, and the claim's events say what it waits for."
    );
    while !moves.is_done() {
        tokio::time::sleep(POLL).await;
        moves.poll().await?;
    }
    // Another request for one of the volumes may have won over this one, or over a cancellation.
    let staying = Vec::from_iter(
        volumes_on(client, node)
            .await?
            .iter()
            .filter_map(bound_claim),
    );
    moves.failed.retain(|(claim, _)| staying.contains(claim));
    moves.check().map_err(|error| {
        error.hint(
            "remove the cause and try again; other volumes of their pods come back by themselves",
        )
    })?;
    match node_of(&Bound::read(client, &key).await?.volume).zip(options.to.as_deref()) {
        Some((now, wanted)) if now != wanted => Err(Error::new(format!(
            "another request has moved {claim} to {now}"
        ))),
        _ => Ok(()),
    }
}

/// Returns the volume and the other volumes of its node that pods tie to it. Without `force`, it
/// fails if one of those pods would not come back.
async fn group_of(
    client: &Client,
    volume: &PersistentVolume,
    namespace: &str,
    force: bool,
) -> Result<Vec<PersistentVolume>> {
    let mut volumes = volumes_on(client, node_of(volume).unwrap_or_default()).await?;
    let is_tied = |other: &&PersistentVolume| !is_shared(volume) && !is_shared(other);
    let local = BTreeSet::from_iter(volumes.iter().filter(is_tied).filter_map(bound_claim));
    let mut pods = unfinished_pods(client, namespace).await?;
    let mut claims = BTreeSet::from_iter(bound_claim(volume));
    while let Some(index) = pods
        .iter()
        .position(|pod| claims_of(pod).iter().any(|claim| claims.contains(claim)))
    {
        let pod = pods.swap_remove(index);
        claims.extend(
            claims_of(&pod)
                .into_iter()
                .filter(|claim| local.contains(claim)),
        );
        if !force {
            require_replaceable(&pod)?;
        }
    }
    volumes.retain(|member| bound_claim(member).is_some_and(|claim| claims.contains(&claim)));
    Ok(volumes)
}

/// Withdraws the requests of a whole group, because the scheduler would pass a remaining request on
/// to the other volumes.
async fn cancel(client: &Client, group: &[PersistentVolume]) -> Result<()> {
    if group
        .iter()
        .all(|volume| state_of(volume).moves.request.is_none())
    {
        return Err(Error::new("the volume is not moving"));
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {REQUEST: null}}}));
    for name in group
        .iter()
        .filter_map(|volume| volume.metadata.name.as_deref())
    {
        client
            .all::<PersistentVolume>()
            .patch(name, &patch)
            .await
            .map_err(|error| Error::tried("cancel the move", error))?;
    }
    say!(
        "The move is given up, unless its last copy was complete already. `keelson volumes` shows the node."
    );
    Ok(())
}
