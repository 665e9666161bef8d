//! Which volumes of the class `sized`, and which claims, take a node's
//! [room](keelson_volumes::storage::sized::Room).

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::ObjectKey;
use keelson_client::local_volumes::{node_of, shape, state_of};
use keelson_volumes::image::Action;
use keelson_volumes::storage::sized::Mode;

/// An index by node, so that the evaluation of one node does not read the volumes of the others.
#[derive(Default)]
pub(super) struct Bookings {
    /// The bytes of each image, by the name of its volume.
    images: HashMap<String, HashMap<String, u64>>,
    /// The claims of all classes, because a class may become known after its claims.
    claims: HashMap<String, HashSet<ObjectKey>>,
}

impl Bookings {
    pub fn images_on(&self, node: &str) -> impl Iterator<Item = (&String, &u64)> {
        self.images.get(node).into_iter().flatten()
    }

    pub fn claims_on(&self, node: &str) -> impl Iterator<Item = &ObjectKey> {
        self.claims.get(node).into_iter().flatten()
    }

    /// Returns true if the change may have freed room.
    pub fn replace_volume(
        &mut self,
        name: &str,
        before: Option<&PersistentVolume>,
        after: Option<&PersistentVolume>,
    ) -> bool {
        let [before, after] =
            [before, after].map(|volume| volume.map(bytes_by_node).unwrap_or_default());
        let has_freed = before.iter().any(|booking| !after.contains(booking));
        for (node, _) in before {
            if let Some(images) = self.images.get_mut(&node)
                && images.remove(name).is_some()
                && images.is_empty()
            {
                self.images.remove(&node);
            }
        }
        for (node, bytes) in after {
            self.images
                .entry(node)
                .or_default()
                .insert(name.to_owned(), bytes);
        }
        has_freed
    }

    pub fn move_claim(&mut self, key: &ObjectKey, from: Option<String>, to: Option<String>) {
        if let Some(node) = from
            && let Some(claims) = self.claims.get_mut(&node)
            && claims.remove(key)
            && claims.is_empty()
        {
            self.claims.remove(&node);
        }
        if let Some(node) = to {
            self.claims.entry(node).or_default().insert(key.clone());
        }
    }
}

/// Returns the length that the volume's image has after a pending growth or conversion, or `None`
/// if it has no image.
pub(crate) fn image_bytes(volume: &PersistentVolume) -> Option<u64> {
    let state = state_of(volume).image;
    match (
        shape(volume),
        state.operation.map(|operation| operation.action),
    ) {
        (Some(shape), _) => Some(
            shape
                .mode
                .image_bytes(shape.capacity.max(state.grow_to.unwrap_or_default())),
        ),
        (None, Some(Action::Convert { capacity, .. })) => {
            Some(Mode::Filesystem.image_bytes(capacity))
        }
        (None, _) => None,
    }
}

/// A volume also takes room on its standby and on the target of its move.
/// One that is only kept takes none, because it gives way to new ones.
fn bytes_by_node(volume: &PersistentVolume) -> Vec<(String, u64)> {
    let phase = volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let is_only_kept = phase == Some("Released") && policy == Some("Delete");
    let Some(bytes) = image_bytes(volume).filter(|_| !is_only_kept) else {
        return Vec::new();
    };
    let state = state_of(volume);
    let target = state.moves.left_for().or(state
        .moves
        .current
        .as_ref()
        .map(|current| current.to.as_str()));
    node_of(volume)
        .into_iter()
        .chain(target)
        .chain(state.standby())
        .map(|node| (node.to_owned(), bytes))
        .collect()
}
