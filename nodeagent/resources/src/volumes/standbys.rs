//! What the agent remembers of standby copies, and how it reads their state from a volume.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::Client;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{shape, state_of};
use keelson_volumes::Volume;
use keelson_volumes::moves::Stage;
use keelson_volumes::replica::Proof;
use keelson_volumes::storage::sized::Shape;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// The longest that a pod waits for a standby which neither responds nor fails.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);

/// What a standby has said about its primary's copy.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Comparison {
    Accepted,
    Behind,
    NoResponse,
}

#[derive(Default)]
pub struct Standbys {
    /// How the updates of this node's groups go, by the ID of their pair.
    pub outgoing: Mutex<HashMap<String, Stage>>,
    /// How far the check has come that precedes a group's move to its standby, by the ID of its
    /// pair.
    pub checks: Mutex<HashMap<String, Stage>>,
    /// The volumes of this node whose images are so damaged that they do not mount.
    pub damaged: Mutex<HashSet<String>>,
    /// The last comparison for each volume of this node, with the ID of the pair and the generation
    /// for which it holds.
    comparisons: watch::Sender<HashMap<String, (String, u64, Comparison)>>,
    /// The last session for each copy on this node, by the name of its volume.
    pub incoming: Mutex<HashMap<String, Incoming>>,
    /// Notified when a copy on this node has been created, or has got the first proof of a session
    /// or a verdict.
    pub changed: Notify,
}

impl Standbys {
    /// Returns the last session for a copy on this node.
    pub fn session(&self, name: &str) -> Incoming {
        self.incoming.lock().get(name).cloned().unwrap_or_default()
    }

    /// Notes a comparison for the volumes of a group. `None` means that they have to be compared
    /// again. A standby that stops responding still has the later writes that it has reported.
    pub fn note_comparison(&self, group: &[Volume], comparison: Option<Comparison>) {
        self.comparisons.send_modify(|all| {
            for volume in group {
                if comparison == Some(Comparison::NoResponse) && find(all, volume).is_some() {
                    continue;
                }
                match comparison.zip(volume.pair.as_ref()) {
                    Some((new, pair)) => all.insert(
                        volume.name.clone(),
                        (pair.id.clone(), volume.generation(), new),
                    ),
                    None => all.remove(&volume.name),
                };
            }
        });
    }

    /// Waits for the comparison of a volume of this node. Returns `None` if it has no standby, or
    /// that takes too long.
    pub async fn comparison(&self, volume: &Volume) -> Option<Comparison> {
        volume.pair.as_ref()?;
        let mut comparisons = self.comparisons.subscribe();
        let compared = comparisons.wait_for(|all| find(all, volume).is_some());
        find(
            &*tokio::time::timeout(COMPARISON_TIMEOUT, compared)
                .await
                .ok()?
                .ok()?,
            volume,
        )
    }
}

fn find(all: &HashMap<String, (String, u64, Comparison)>, volume: &Volume) -> Option<Comparison> {
    let (pair, generation, comparison) = all.get(&volume.name)?;
    (*pair == volume.pair.as_ref()?.id && *generation == volume.generation()).then_some(*comparison)
}

#[derive(Clone, Default)]
pub struct Incoming {
    /// Cancelling it ends the session.
    pub over: CancellationToken,
    /// The volume's generation when the session began.
    pub generation: u64,
    pub proof: Option<Proof>,
}

/// Returns the members of the volume's pair that are in the cache.
pub fn group_of(volumes: &Informer<PersistentVolume>, name: &str) -> Vec<Volume> {
    let find = |name: &str| volumes.get("", name).map(|volume| state_of(&volume));
    find(name)
        .unwrap_or_default()
        .members()
        .iter()
        .filter_map(|name| find(name))
        .collect()
}

/// Returns the shape that the volume's image has after a pending growth.
pub fn largest_shape(volume: &PersistentVolume) -> Option<Shape> {
    let (shape, grow_to) = (shape(volume)?, state_of(volume).image.grow_to);
    Some(Shape {
        capacity: shape.capacity.max(grow_to.unwrap_or(0)),
        ..shape
    })
}

/// Reads a volume from the API server, which forbids that to a node that has nothing to do with it.
pub async fn fetch(
    client: &Client,
    name: &str,
) -> Result<Option<PersistentVolume>, keelson_client::Error> {
    match client.all().find(name).await {
        Err(error) if error.is_forbidden() => Ok(None),
        found => found,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use keelson_volumes::standby::Pair;

    use super::*;

    #[tokio::test]
    async fn a_pod_waits_for_a_comparison_of_this_very_pair() {
        let paired = |id: &str| {
            let pair = Some(Pair {
                id: id.into(),
                node: "b".into(),
                members: Vec::new(),
            });
            [Volume {
                pair,
                ..Volume::default()
            }]
        };
        let standbys = Standbys::default();
        let outcome = |id| standbys.comparison(&paired(id)[0]).now_or_never();
        assert_eq!(outcome("p"), None);
        for comparison in [Comparison::Behind, Comparison::NoResponse] {
            standbys.note_comparison(&paired("p"), Some(comparison));
            assert_eq!(
                [outcome("p"), outcome("q")],
                [Some(Some(Comparison::Behind)), None]
            );
        }
        standbys.note_comparison(&paired("p"), None);
        assert_eq!(outcome("p"), None);
    }
}
