//! Claims, volumes and classes, with what was decided about them and is not written yet.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::storage::{claim_of, class_of_claim, class_of_volume, request, volume_name};
use keelson_client::{ObjectKey, annotation};
use keelson_volumes::storage::sized::Mode;
use keelson_volumes::storage::{SELECTED_NODE, sized};

use super::drivers::Drivers;
use super::room::Bookings;

#[derive(Default)]
pub struct Storage {
    pub drivers: Drivers,
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    volumes: HashMap<String, Arc<PersistentVolume>>,
    classes: HashMap<String, Arc<StorageClass>>,
    /// The volumes that can be had, by their class.
    open: HashMap<String, BTreeSet<String>>,
    /// Volumes that were chosen for a claim.
    promised: HashMap<String, ObjectKey>,
    /// Nodes that were chosen for claims whose volume is to be made.
    placed: HashMap<ObjectKey, String>,
    bookings: Bookings,
    /// True if a node's room may have been freed since waiting pods were last woken.
    pub(crate) has_freed_room: bool,
}

fn is_open(volume: &PersistentVolume) -> bool {
    volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        == Some("Available")
}

impl Storage {
    pub fn claim(&self, key: &ObjectKey) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(key)
    }

    pub fn volume(&self, name: &str) -> Option<&Arc<PersistentVolume>> {
        self.volumes.get(name)
    }

    pub fn class(&self, name: &str) -> Option<&Arc<StorageClass>> {
        self.classes.get(name)
    }

    pub fn set_claim(&mut self, key: &ObjectKey, claim: Option<Arc<PersistentVolumeClaim>>) {
        self.change_claim(key, |storage| match claim {
            Some(claim) => drop(storage.claims.insert(key.clone(), claim)),
            None => drop(storage.claims.remove(key)),
        });
    }

    /// True if pods may find now what they missed.
    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>) -> bool {
        let before = self.volumes.remove(name);
        self.has_freed_room |=
            self.bookings
                .replace_volume(name, before.as_deref(), volume.as_deref());
        let was_open = before.as_deref().is_some_and(is_open);
        if let Some(before) = &before {
            let class = class_of_volume(before);
            if let Some(names) = self.open.get_mut(class)
                && names.remove(name)
                && names.is_empty()
            {
                self.open.remove(class);
            }
        }
        let Some(volume) = volume else { return false };
        let is_open = is_open(&volume);
        if is_open {
            self.open
                .entry(class_of_volume(&volume).to_owned())
                .or_default()
                .insert(name.to_owned());
        }
        self.volumes.insert(name.to_owned(), volume);
        before.is_none() || (is_open && !was_open)
    }

    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        match class {
            Some(class) => drop(self.classes.insert(name.to_owned(), class)),
            None => drop(self.classes.remove(name)),
        }
    }

    /// The volumes of a class that this claim can still have.
    pub fn open_volumes(
        &self,
        class: &str,
        claim: &ObjectKey,
    ) -> impl Iterator<Item = &Arc<PersistentVolume>> {
        let names = self.open.get(class).into_iter().flatten();
        let others =
            names.filter(move |name| self.promised.get(*name).is_none_or(|owner| owner == claim));
        others.filter_map(|name| self.volumes.get(name))
    }

    /// The node on which the claim's volume is being made.
    pub fn node_of<'s>(
        &'s self,
        key: &ObjectKey,
        claim: &'s PersistentVolumeClaim,
    ) -> Option<&'s str> {
        let written = annotation(&claim.metadata, SELECTED_NODE);
        self.placed.get(key).map(String::as_str).or(written)
    }

    pub fn promise(&mut self, volume: &str, claim: &ObjectKey) {
        self.promised.insert(volume.to_owned(), claim.clone());
    }

    pub fn place(&mut self, claim: &ObjectKey, node: &str) {
        self.change_claim(claim, |storage| {
            drop(storage.placed.insert(claim.clone(), node.to_owned()))
        });
    }

    /// What was decided about the claim is written, or will not be.
    pub fn settle(&mut self, claim: &ObjectKey) {
        self.change_claim(claim, |storage| drop(storage.placed.remove(claim)));
        self.promised.retain(|_, owner| owner != claim);
    }

    /// Makes a change that may give the claim another node, and keeps the bookings in step with it.
    fn change_claim(&mut self, key: &ObjectKey, change: impl FnOnce(&mut Storage)) {
        let was_sized = self
            .claims
            .get(key)
            .is_some_and(|claim| self.requested_image_bytes(claim).is_some());
        let before = self.booked_node(key);
        change(self);
        let after = self.booked_node(key);
        if before != after {
            self.has_freed_room |= was_sized && before.is_some();
            self.bookings.move_claim(key, before, after);
        }
    }

    fn booked_node(&self, key: &ObjectKey) -> Option<String> {
        let claim = self.claims.get(key)?;
        let is_lost = claim
            .status
            .as_ref()
            .is_some_and(|status| status.phase.as_deref() == Some("Lost"));
        self.node_of(key, claim)
            .filter(|_| !is_lost)
            .map(str::to_owned)
    }

    /// Returns the length of the image that the claim would get, or `None` if its class gives no
    /// images.
    pub(crate) fn requested_image_bytes(&self, claim: &PersistentVolumeClaim) -> Option<u64> {
        let is_sized = self.class(class_of_claim(claim)?)?.provisioner == sized::PROVISIONER;
        let mode = Mode::parse(claim.spec.as_ref()?.volume_mode.as_deref());
        is_sized.then(|| mode.image_bytes(request(claim).value().max(0).unsigned_abs()))
    }

    /// Returns the bytes of all images that the node has or will get.
    ///
    /// Claims and volumes come by separate watches. So a claim counts exactly until its volume is
    /// known, whether it is bound or not.
    pub(crate) fn booked_bytes(&self, node: &str) -> u64 {
        let (mut booked, mut provisioned) = (0u64, HashSet::new());
        for (name, bytes) in self.bookings.images_on(node) {
            booked = booked.saturating_add(*bytes);
            provisioned.extend(
                self.volume(name)
                    .and_then(|volume| claim_of(volume)?.uid.as_deref()),
            );
        }
        for claim in self
            .bookings
            .claims_on(node)
            .filter_map(|key| self.claim(key))
        {
            let has_volume = volume_name(claim).is_some_and(|name| self.volumes.contains_key(name))
                || claim
                    .metadata
                    .uid
                    .as_deref()
                    .is_some_and(|uid| provisioned.contains(uid));
            if !has_volume {
                booked =
                    booked.saturating_add(self.requested_image_bytes(claim).unwrap_or_default());
            }
        }
        booked
    }
}
