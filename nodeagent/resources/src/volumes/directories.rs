//! The directories that the cluster provides as volumes: made once for a new volume, removed when
//! nobody has it any more.
//!
//! All of them lie directly below one folder, and nothing outside it is made or removed, whatever a
//! volume says. What the API server has of a volume decides: a directory goes only when its volume
//! was deleted and says that it waits for that, so an agent that was killed, or that knows nothing,
//! does it again or leaves it.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use keelson_client::local_volumes::{image_mode, shape, state_of};
use keelson_client::storage::claim_of;
use keelson_files::{Durable, Volatile};
use keelson_volumes::mount_options;
use keelson_volumes::retired::Owner;
use keelson_volumes::storage::directories::{FINALIZER, NODE, PROVISIONER};
use keelson_volumes::storage::{PROVISIONED_BY, VOLUME_PROTECTION, kept, sized};
use nodeagent_host::untrusted::if_found;
use nodeagent_volumes::moves::{Departure, Transit};
use nodeagent_volumes::record;
use nodeagent_volumes::sized::{Deletion, Images, Pool};
use nodeagent_volumes::standby::Copies;

use super::{CLAIMS, Failure};

/// The mode of a new volume's directory. A pod may write to it as any user.
const MODE: u32 = 0o777;

/// Creates and removes the directories behind the PersistentVolumes that the built-in provisioner
/// places on this node.
#[derive(Clone, Debug)]
pub struct Directories {
    root: PathBuf,
    node: String,
}

impl Directories {
    pub fn new(root: &Path, node: &str) -> Directories {
        Directories {
            root: root.to_owned(),
            node: node.to_owned(),
        }
    }

    /// Returns the parent of all volume directories.
    pub fn folder(&self) -> PathBuf {
        self.root.join("volumes")
    }

    /// Returns true if the volume was provisioned for this node and its path is its directory in
    /// [`Self::folder`].
    pub fn keeps(&self, volume: &PersistentVolume) -> bool {
        let path = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.local.as_ref())
            .map(|local| Path::new(&local.path));
        self.was_provisioned_here(volume)
            && path.is_some_and(|path| self.path(volume).as_deref() == Some(path))
    }

    /// Returns true if the built-in provisioner created the volume for this node, even if the node
    /// had another root directory then.
    pub fn was_provisioned_here(&self, volume: &PersistentVolume) -> bool {
        let metadata = &volume.metadata;
        let says =
            |map: &Option<std::collections::BTreeMap<String, String>>, key: &str, value: &str| {
                map.as_ref()
                    .and_then(|map| map.get(key))
                    .is_some_and(|said| said == value)
            };
        says(&metadata.annotations, PROVISIONED_BY, PROVISIONER)
            && says(&metadata.labels, NODE, &self.node)
    }

    /// Returns the volume's path, or `None` if its name could escape the folder: it has a slash, or
    /// only dots.
    fn path(&self, volume: &PersistentVolume) -> Option<PathBuf> {
        let name = volume.metadata.name.as_deref()?;
        let is_plain = !name.contains('/') && name.chars().any(|letter| letter != '.');
        let relative = if image_mode(volume).is_some() {
            &sized::relative_path(name)
        } else {
            name
        };
        is_plain.then(|| self.folder().join(relative))
    }

    /// Returns the node's images, for work that takes no room.
    fn images(&self) -> Images {
        Images {
            pool: Pool::new(&self.folder()),
        }
    }

    /// Returns `None` for an image on a node that has no pool.
    fn transit(&self, volume: &PersistentVolume) -> std::io::Result<Option<Transit>> {
        let parent = if image_mode(volume).is_some() {
            self.images().pool.root()?
        } else {
            Some(self.folder())
        };
        Ok(parent.as_deref().map(Transit::new))
    }

    /// Mounts the volume if it is an image, and returns whether its data is at its path.
    pub fn provide(&self, volume: &PersistentVolume) -> std::io::Result<bool> {
        let (images, [name, _]) = (self.images(), identity(volume));
        match image_mode(volume).filter(|_| self.keeps(volume)) {
            Some(mode) => {
                images.finish_conversion(name)?;
                let options = volume
                    .spec
                    .as_ref()
                    .and_then(|spec| spec.mount_options.as_deref())
                    .unwrap_or_default();
                let (is_attached, (flags, _)) = (
                    images.attach(name, mode)?,
                    mount_options::parse(options, Some(mode)),
                );
                if is_attached && flags != 0 {
                    images.set_mount_flags(name, flags)?;
                }
                Ok(is_attached)
            }
            None => volume
                .spec
                .as_ref()
                .and_then(|spec| spec.local.as_ref())
                .map_or(Ok(false), |local| std::fs::exists(&local.path)),
        }
    }

    /// Notes on the disk which claim has the volume's data.
    pub fn note_claim(&self, volume: &PersistentVolume) -> std::io::Result<()> {
        let is_bound = volume
            .status
            .as_ref()
            .is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        match owner_of(volume).filter(|_| is_bound && self.keeps(volume)) {
            Some(claim) => self.images().note_owner(identity(volume)[0], &claim),
            None => Ok(()),
        }
    }

    /// Gives up the volume's data for good. This commits a move.
    pub fn leave(&self, volume: &PersistentVolume, departure: &Departure) -> std::io::Result<()> {
        let [name, uid] = identity(volume);
        if image_mode(volume).is_some() {
            self.images().detach(name)?;
        }
        self.transit(volume)?
            .ok_or(std::io::ErrorKind::NotFound)?
            .leave(name, uid, departure)
    }

    /// Makes the directory unless it is there, and returns when it is on disk. The caller knows
    /// that the volume has had no data.
    pub fn ensure(&self, volume: &PersistentVolume) -> Result<(), Failure> {
        let Some(path) = self.path(volume).filter(|_| image_mode(volume).is_none()) else {
            return Ok(());
        };
        let folder = self.folder();
        // The folder is private, so that other users of this machine reach the content only through
        // pods.
        nodeagent_host::private_directory::ensure(&folder).map_err(Failure::at("make", &folder))?;
        static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _turn = TURN.lock();
        if path.exists() {
            return Ok(());
        }
        // The directory gets its mode under a temporary name. No volume's name begins with a dot.
        let fresh = folder.join(".new");
        let created = Volatile
            .remove(&fresh)
            .and_then(|()| Durable.create_directory(&fresh, MODE));
        let recorded = created.and_then(|()| record::begin(&fresh));
        recorded
            .and_then(|()| Durable.rename(&fresh, &path))
            .map_err(Failure::at("make", &path))
    }

    /// Activates the copy that a move or a failover has chosen. Returns where the volume has gone,
    /// if a later one has taken it away.
    pub fn settle_move(&self, volume: &PersistentVolume) -> std::io::Result<Option<Departure>> {
        let Some(transit) = self.transit(volume)? else {
            return Ok(None);
        };
        let ([name, uid], generation) = (identity(volume), state_of(volume).generation());
        if generation > 0 && self.keeps(volume) {
            transit.activate(name, generation)?;
            if let Some(mut shape) = shape(volume) {
                let grown = state_of(volume).image.report.grown;
                shape.capacity = shape.capacity.max(grown.unwrap_or(0));
                Copies(&self.images()).activate(
                    &state_of(volume),
                    &self.node,
                    shape.image_bytes(),
                )?;
            }
        }
        transit.departure(name, uid, generation)
    }

    /// Returns the UIDs of the pods whose directories have a symlink to the volume.
    pub fn users(&self, volume: &PersistentVolume) -> std::io::Result<Vec<String>> {
        self.users_of(&self.path(volume).unwrap_or_default())
    }

    /// Returns true unless it is known that no pod has the directory or the image of this name.
    pub fn may_be_in_use(&self, name: &str) -> bool {
        let paths =
            [name, &sized::relative_path(name)].map(|relative| self.folder().join(relative));
        paths
            .iter()
            .any(|path| !self.users_of(path).is_ok_and(|users| users.is_empty()))
    }

    /// Returns the UIDs of the pods whose directories have a symlink to this path.
    pub(super) fn users_of(&self, path: &PathBuf) -> std::io::Result<Vec<String>> {
        let mut users = Vec::new();
        for pod in if_found(std::fs::read_dir(self.root.join("pods")))?
            .into_iter()
            .flatten()
        {
            let pod = pod?;
            if pod.file_type()?.is_dir() && links_of(&pod.path())?.contains(path) {
                users.push(pod.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(users)
    }

    /// Returns true if this node should now remove the volume's directory and finalizer: the volume
    /// is being deleted, is no longer bound or protected, and has the reclaim policy Delete.
    pub fn is_condemned(&self, volume: &PersistentVolume) -> bool {
        let has = |finalizer| {
            volume
                .metadata
                .finalizers
                .iter()
                .flatten()
                .any(|present| present == finalizer)
        };
        let phase = volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        let policy = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        volume.metadata.deletion_timestamp.is_some()
            && has(FINALIZER)
            && !has(VOLUME_PROTECTION)
            && phase != Some("Bound")
            && policy == Some("Delete")
            && self.keeps(volume)
    }

    /// Erases or retires the volume's data. Returns false, and removes nothing, while a pod still
    /// uses it.
    pub fn remove(&self, volume: &PersistentVolume) -> Result<bool, Failure> {
        let Some(path) = self.path(volume) else {
            return Ok(true);
        };
        // The data of a volume that has left is removed on its new node, so the finalizer stays.
        let has_left = self
            .settle_move(volume)
            .map_err(Failure::at("find", &path))?
            .is_some();
        if has_left
            || !self
                .users(volume)
                .map_err(Failure::at("list", &self.root))?
                .is_empty()
        {
            return Ok(false);
        }
        let deletion = Deletion {
            name: identity(volume)[0],
            has_period: has_had_period(volume),
            claim: claim_of(volume).and_then(|claim| claim.uid.as_deref()),
            has_rival: state_of(volume).newer_copy().is_some(),
        };
        self.images()
            .delete_volume(deletion)
            .map_err(Failure::at("remove", &path))?;
        Ok(true)
    }
}

/// Returns true if a deleted volume was kept after its claim, or was not meant to be. One that was
/// deleted while it was bound has skipped its period, and its pods may have written to it for long
/// after that.
fn has_had_period(volume: &PersistentVolume) -> bool {
    let released = volume
        .status
        .as_ref()
        .and_then(|status| status.last_phase_transition_time.as_ref());
    let was_bound = volume.metadata.deletion_timestamp.as_ref() < released;
    kept::period_in(&volume.metadata.annotations)
        .is_some_and(|period| period.is_zero() || !was_bound)
}

/// Returns the claim or the VolumeSnapshot of a reference, unless that is only a reservation.
pub fn owner(
    ObjectReference {
        namespace,
        name,
        uid,
        ..
    }: &ObjectReference,
) -> Option<Owner> {
    Some(Owner {
        namespace: namespace.clone()?,
        name: name.clone()?,
        uid: uid.clone()?,
        ..Owner::default()
    })
}

pub fn owner_of(volume: &PersistentVolume) -> Option<Owner> {
    let since = volume
        .metadata
        .creation_timestamp
        .as_ref()
        .map(|time| time.0.as_second());
    let capacity = volume
        .spec
        .as_ref()
        .and_then(|spec| Some(spec.capacity.as_ref()?.get("storage")?.0.clone()));
    Some(Owner {
        since,
        capacity,
        ..owner(claim_of(volume)?)?
    })
}

/// Returns a volume's name and UID.
fn identity(volume: &PersistentVolume) -> [&str; 2] {
    [&volume.metadata.name, &volume.metadata.uid].map(|text| text.as_deref().unwrap_or_default())
}

/// Returns the targets of the symlinks to one pod's claimed and CSI volumes.
pub fn links_of(pod_directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    Ok(links_in(&super::all(pod_directory).join(CLAIMS))?
        .into_iter()
        .map(|(_, target)| target)
        .collect())
}

/// Returns the symlinks in a directory with their targets. File types come from the directory
/// listing, because a stat of a mount may hang.
pub(super) fn links_in(directory: &Path) -> std::io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut links = Vec::new();
    for entry in if_found(std::fs::read_dir(directory))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        if entry.file_type()?.is_symlink() {
            links.extend(
                if_found(std::fs::read_link(entry.path()))?.map(|target| (entry.path(), target)),
            );
        }
    }
    Ok(links)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn volume(root: &Path, name: &str, change: Value) -> PersistentVolume {
        let mut volume = json!({
            "metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}, "labels": {NODE: "a"},
                "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [FINALIZER]},
            "spec": {"local": {"path": root.join("volumes").join(name)}, "persistentVolumeReclaimPolicy": "Delete"},
            "status": {"phase": "Released"},
        });
        keelson_objects::value::merge_patch(&mut volume, &change);
        serde_json::from_value(volume).expect("a volume")
    }

    #[test]
    fn a_volume_that_was_deleted_while_it_was_bound_is_retired() {
        for (released, retired) in [("2025-12-31T23:59:59Z", 0), ("2026-01-01T00:00:01Z", 1)] {
            let root = tempfile::tempdir().expect("a directory");
            let directories = Directories::new(root.path(), "a");
            let metadata = json!({"annotations": {kept::KEEP_DELETED: "24h"}});
            let change =
                json!({"metadata": metadata, "status": {"lastPhaseTransitionTime": released}});
            let deleted = volume(root.path(), "pvc-1", change);
            directories.ensure(&deleted).expect("made");
            assert!(directories.remove(&deleted).expect("removed"));
            assert_eq!(
                directories
                    .images()
                    .pool
                    .retirement()
                    .list()
                    .expect("listed")
                    .len(),
                retired,
                "{released}"
            );
        }
    }

    #[test]
    fn only_what_was_given_up_is_removed_and_only_below_the_folder() {
        let root = tempfile::tempdir().expect("a directory");
        let directories = Directories::new(root.path(), "a");
        let volume = |name: &str, change| volume(root.path(), name, change);
        let condemned = |change: Value| directories.is_condemned(&volume("pvc-1", change));
        assert!(condemned(json!({})));
        for change in [
            json!({"metadata": {"deletionTimestamp": null}}),
            json!({"metadata": {"finalizers": [FINALIZER, VOLUME_PROTECTION]}}),
            json!({"metadata": {"finalizers": []}}),
            json!({"metadata": {"labels": {NODE: "b"}}}),
            json!({"metadata": {"annotations": {PROVISIONED_BY: "rancher.io/local-path"}}}),
            json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}),
            json!({"spec": {"local": {"path": "/etc"}}}),
            json!({"status": {"phase": "Bound"}}),
        ] {
            assert!(!condemned(change.clone()), "{change}");
        }
        assert!(!directories.keeps(&volume(
            "..",
            json!({"spec": {"local": {"path": root.path().join("volumes/..")}}})
        )));

        let given_up = volume("pvc-1", json!({}));
        directories.ensure(&given_up).expect("made");
        let path = root.path().join("volumes/pvc-1");
        std::fs::write(path.join("file"), "x").expect("written");
        directories.ensure(&given_up).expect("left alone");
        assert!(path.join("file").exists());

        let links = root.path().join("pods/1/volumes/keelson.dev~claim");
        std::fs::create_dir_all(&links).expect("made");
        std::os::unix::fs::symlink(&path, links.join("data")).expect("linked");
        assert!(
            !directories.remove(&given_up).expect("looked at"),
            "a pod has it"
        );
        std::fs::remove_file(links.join("data")).expect("removed");
        assert!(directories.remove(&given_up).expect("removed") && !path.exists());
        assert!(directories.remove(&given_up).expect("again"));
    }
}
