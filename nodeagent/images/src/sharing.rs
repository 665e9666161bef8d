//! The nodes of a site take the layers of registry images from each other.
//!
//! The registry still resolves the tag, checks the pod's credentials, and sends the manifest and
//! the config. A node gives a layer only as a part of that same `repository@digest`, so a manifest
//! in another repository gets nothing by naming the layer's digest.

use std::sync::Arc;

use keelson_pushed_images::protocol::Route;
use nodeagent_containerd::content::Blob;
use nodeagent_containerd::{Containerd, Error, Lease};
use tokio::sync::Mutex;

use super::pushed;
use super::store::{Documents, Images};
use crate::blobs::{Peers, Pieces};

/// The node from which one pull takes its layers.
pub struct Neighbor {
    peers: Option<Arc<Peers>>,
    /// `repository@digest`
    image: String,
    state: Mutex<State>,
}

enum State {
    Unknown,
    Found(String),
    /// No node has the image, or the one that has it has failed.
    Absent,
}

impl Neighbor {
    pub fn new(peers: Option<Arc<Peers>>, image: String) -> Neighbor {
        Neighbor {
            peers,
            image,
            state: Mutex::new(State::Unknown),
        }
    }

    /// Tries to put a layer into the content store, which verifies it. Returns false if the
    /// registry has to be asked.
    pub async fn try_fetch(
        &self,
        containerd: &Containerd,
        target: Blob<'_>,
        lease: &Lease,
    ) -> bool {
        let layer = target.digest;
        let (Some(peers), Ok(digest)) = (&self.peers, layer.to_owned().try_into()) else {
            return false;
        };
        let route = Route::Pulled(digest, self.image.clone());
        let Some(node) = self.node(peers, &route).await else {
            return false;
        };
        let outcome = match peers
            .open_pulled(&node, &route, target.size.unsigned_abs())
            .await
        {
            Ok(pieces) => containerd
                .write_blob_stream(target, pieces, lease)
                .await
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match &outcome {
            Ok(()) => tracing::info!(node, layer, "took a layer from another node"),
            Err(error) => {
                tracing::warn!(node, layer, error, "cannot take a layer from another node");
                *self.state.lock().await = State::Absent;
            }
        }
        outcome.is_ok()
    }

    async fn node(&self, peers: &Peers, route: &Route) -> Option<String> {
        let mut state = self.state.lock().await;
        if matches!(*state, State::Unknown) {
            *state = peers.find(route).await.map_or(State::Absent, State::Found);
        }
        if let State::Found(node) = &*state {
            Some(node.clone())
        } else {
            None
        }
    }
}

impl Images {
    /// Returns a layer for another node, if it is one of the image `repository@digest`.
    #[keelson_process::boxed]
    pub async fn pulled_layer(&self, image: &str, layer: &str) -> Result<Option<Pieces>, Error> {
        let record = if pushed::is_local_name(image) {
            None
        } else {
            self.record(image).await?
        };
        let Some(target) = record.and_then(|record| record.target) else {
            return Ok(None);
        };
        let Documents::Whole(documents) = self.documents(&target.digest).await? else {
            return Ok(None);
        };
        // An earlier release recorded an image without asking its registry for each layer.
        let is_its_own =
            |owner: String| owner.is_empty() || image.starts_with(&format!("{owner}/"));
        let is_given = documents.0.layers.iter().any(|own| own.digest == layer)
            && self
                .containerd
                .blob_owner(layer)
                .await?
                .is_some_and(is_its_own);
        Ok(is_given.then(|| self.containerd.read_blob(layer)))
    }
}
