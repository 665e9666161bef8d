//! What the agent remembers of standby copies, and how it reads their state from a volume.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::Client;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{shape, state_of};
use keelson_objects::storage::sized::Shape;
use keelson_volume::Volume;
use keelson_volume::moves::Stage;
use keelson_volume::replica::Proof;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub struct Standbys {
    /// How the updates of this node's groups go, by the ID of their pair.
    pub outgoing: Mutex<HashMap<String, Stage>>,
    /// The last session for each copy on this node, by the name of its volume.
    pub incoming: Mutex<HashMap<String, Incoming>>,
    /// Notified when a copy on this node has been created, or has got the first proof of a session.
    pub changed: Notify,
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
    find(name).unwrap_or_default().members().iter().filter_map(|name| find(name)).collect()
}

/// Returns the shape that the volume's image has after a pending growth.
pub fn largest_shape(volume: &PersistentVolume) -> Option<Shape> {
    let (shape, grow_to) = (shape(volume)?, state_of(volume).image.grow_to);
    Some(Shape { capacity: shape.capacity.max(grow_to.unwrap_or(0)), ..shape })
}

/// Reads a volume from the API server, which forbids that to a node that has nothing to do with it.
pub async fn fetch(client: &Client, name: &str) -> Result<Option<PersistentVolume>, keelson_client::Error> {
    match client.all().find(name).await {
        Err(error) if error.is_forbidden() => Ok(None),
        found => found,
    }
}
