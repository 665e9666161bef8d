//! Requests moves of local volumes, and follows them. The cluster carries them out, also when the
//! command is interrupted.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use keelson_client::local_volumes::{annotate, node_of, state_of};
use keelson_client::storage::claim_of;
use keelson_client::{Client, ListOptions};
use keelson_machine::requests::{TIMEOUT, retried, volumes_on};
use keelson_terminal::{Error, Result, in_time, say};
use keelson_volumes::moves::{FAILURE, Failure, REQUEST, State};
use keelson_volumes::storage::directories::NODE;
use serde_json::json;

/// Describes each volume that is on its way to the node.
pub async fn arriving(client: &Client, node: &str) -> Result<Vec<String>> {
    let mut volumes = in_time(
        "list the volumes",
        TIMEOUT,
        client
            .all::<PersistentVolume>()
            .list(&ListOptions::labels(NODE)),
    )
    .await?
    .items;
    volumes.retain(|volume| {
        let state = state_of(volume).moves;
        state.left_for() == Some(node) || state.current.is_some_and(|current| current.to == node)
    });
    Ok(volumes
        .into_iter()
        .filter_map(|volume| {
            Some(format!(
                "volume {} (moving to {node})",
                volume.metadata.name?
            ))
        })
        .collect())
}

/// Returns `NAMESPACE/NAME` of the claim that the volume is bound to.
pub fn bound_claim(volume: &PersistentVolume) -> Option<String> {
    let claim = claim_of(volume).filter(|_| {
        volume
            .status
            .as_ref()
            .is_some_and(|status| status.phase.as_deref() == Some("Bound"))
    })?;
    Some(format!(
        "{}/{}",
        claim.namespace.as_ref()?,
        claim.name.as_ref()?
    ))
}

/// Returns `NAMESPACE/NAME` of each of the pod's claims, without those of ephemeral volumes.
pub fn claims_of(pod: &Pod) -> Vec<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let sources = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    sources
        .filter_map(|source| {
            Some(format!(
                "{namespace}/{}",
                source.persistent_volume_claim.as_ref()?.claim_name
            ))
        })
        .collect()
}

/// The moves off one node that a command waits for.
pub struct Moves<'a> {
    client: &'a Client,
    pub node: &'a str,
    /// The volumes that are still to move, by their names. Each has its title, which is its claim
    /// or else its own name, and its last state.
    pending: BTreeMap<String, (String, State)>,
    /// The names of all volumes whose move was requested.
    requested: BTreeSet<String>,
    /// The claims whose volumes stay.
    pub failed: Vec<(String, Failure)>,
}

impl<'a> Moves<'a> {
    pub fn new(client: &'a Client, node: &'a str) -> Moves<'a> {
        Moves {
            client,
            node,
            pending: BTreeMap::new(),
            requested: BTreeSet::new(),
            failed: Vec::new(),
        }
    }

    /// Asks for the volume's move once, unless it is moving or has moved. `target` is a value of
    /// [`REQUEST`].
    pub async fn request(&mut self, volume: &PersistentVolume, target: &str) -> Result<()> {
        let name = volume.metadata.name.clone().unwrap_or_default();
        if !self.requested.insert(name.clone()) {
            return Ok(());
        }
        let ask = async || {
            let present = self.client.all::<PersistentVolume>().get(&name).await?;
            if node_of(&present) == Some(self.node) && state_of(&present).moves.request.is_none() {
                annotate(
                    self.client,
                    &present,
                    json!({REQUEST: target, FAILURE: null}),
                )
                .await?;
            }
            Ok::<_, keelson_client::Error>(())
        };
        retried("request a move", ask).await?;
        self.pending.insert(
            name.clone(),
            (bound_claim(volume).unwrap_or(name), State::default()),
        );
        Ok(())
    }

    /// Reads the state of the moves, and prints what has changed. Returns true if anything has.
    pub async fn poll(&mut self) -> Result<bool> {
        if self.is_done() {
            return Ok(false);
        }
        let (volumes, mut has_changed) = (volumes_on(self.client, self.node).await?, false);
        for (name, (title, before)) in std::mem::take(&mut self.pending) {
            let Some(volume) = volumes
                .iter()
                .find(|volume| volume.metadata.name.as_ref() == Some(&name))
            else {
                match in_time(
                    "read a volume",
                    TIMEOUT,
                    self.client.all::<PersistentVolume>().find(&name),
                )
                .await?
                {
                    Some(moved) => say!(
                        "  volume {title}: moved to {}",
                        node_of(&moved).unwrap_or_default()
                    ),
                    None => say!("  volume {title}: deleted"),
                }
                has_changed = true;
                continue;
            };
            let state = state_of(volume).moves;
            has_changed |= state != before;
            if state.phase().is_none() {
                let cancelled = Failure {
                    message: "the move was cancelled".to_owned(),
                    at: 0,
                    had_begun: true,
                };
                self.failed
                    .push((title, state.failure.unwrap_or(cancelled)));
                continue;
            }
            if state.progress() != before.progress() {
                say!("  volume {title}: {}", state.progress());
            }
            self.pending.insert(name, (title, state));
        }
        Ok(has_changed)
    }

    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns true if one of these claims is not copied far enough for its pods to be stopped.
    pub fn is_copying(&self, claims: &[String]) -> bool {
        self.pending
            .values()
            .any(|(claim, state)| claims.contains(claim) && !state.awaits_eviction())
    }

    /// Returns true if one of these claims is moving, and all moving ones wait only for the end of
    /// their pods.
    pub fn await_pods(&self, claims: &[String]) -> bool {
        self.pending
            .values()
            .any(|(claim, _)| claims.contains(claim))
            && !self.is_copying(claims)
    }

    /// Describes each move that is not finished.
    pub fn unfinished(&self) -> impl Iterator<Item = String> {
        self.pending
            .values()
            .map(|(title, state)| format!("volume {title} ({})", state.progress()))
    }

    /// Fails if a move has failed.
    pub fn check(&self) -> Result<()> {
        if self.failed.is_empty() {
            return Ok(());
        }
        let lines = Vec::from_iter(
            self.failed
                .iter()
                .map(|(title, failure)| format!("{title}: {}.", failure.message)),
        );
        Err(Error::new(format!("these volumes stay on {}", self.node)).listing(lines))
    }
}
