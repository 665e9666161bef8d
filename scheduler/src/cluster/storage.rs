//! Claims, volumes and classes, with what was decided about them and is not written yet.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::ObjectKey;
use keelson_client::storage::class_of_volume;
use keelson_objects::storage::SELECTED_NODE;

use super::drivers::Drivers;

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
}

fn is_open(volume: &PersistentVolume) -> bool {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available")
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
        match claim {
            Some(claim) => drop(self.claims.insert(key.clone(), claim)),
            None => drop(self.claims.remove(key)),
        }
    }

    /// True if pods may find now what they missed.
    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>) -> bool {
        let before = self.volumes.remove(name);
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
            self.open.entry(class_of_volume(&volume).to_owned()).or_default().insert(name.to_owned());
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
    pub fn open_volumes(&self, class: &str, claim: &ObjectKey) -> impl Iterator<Item = &Arc<PersistentVolume>> {
        let names = self.open.get(class).into_iter().flatten();
        let others = names.filter(move |name| self.promised.get(*name).is_none_or(|owner| owner == claim));
        others.filter_map(|name| self.volumes.get(name))
    }

    /// The node on which the claim's volume is being made.
    pub fn node_of<'s>(&'s self, key: &ObjectKey, claim: &'s PersistentVolumeClaim) -> Option<&'s str> {
        let written = claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(SELECTED_NODE));
        self.placed.get(key).or(written).map(String::as_str)
    }

    pub fn promise(&mut self, volume: &str, claim: &ObjectKey) {
        self.promised.insert(volume.to_owned(), claim.clone());
    }

    pub fn place(&mut self, claim: &ObjectKey, node: &str) {
        self.placed.insert(claim.clone(), node.to_owned());
    }

    /// What was decided about the claim is written, or will not be.
    pub fn settle(&mut self, claim: &ObjectKey) {
        self.placed.remove(claim);
        self.promised.retain(|_, owner| owner != claim);
    }
}
