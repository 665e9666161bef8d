//! What has to be known to take a volume from a pod when the API knows neither any more, and the
//! paths that follow from it.
//!
//! Paths and the file's keys are the kubelet's: drivers and backup programs look for them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_files::damage::Failure;
use keelson_files::{Durable, PARENTS, Volatile};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::mounts::MountPoints;

const FOLDER: &str = "volumes/kubernetes.io~csi";
const PLUGIN: &str = "plugins/kubernetes.io/csi";
const FILE: &str = "vol_data.json";
const DEVICES: &str = "volumeDevices/publish";
const UNIQUE_PREFIX: &str = "kubernetes.io/csi/";

/// A pod's uid, and the name of one of its volumes.
pub type Key = (String, String);

/// What an earlier agent has left of a volume.
#[derive(Debug, PartialEq)]
pub enum Found {
    Recorded(Record),
    /// Its record cannot be read, or it is mounted without one.
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub pod_uid: String,
    /// The PersistentVolume's, or the pod's name for an inline volume.
    #[serde(rename = "specVolID")]
    pub name: String,
    pub driver_name: String,
    pub volume_handle: String,
    pub volume_lifecycle_mode: Lifecycle,
    pub volume_mode: Mode,
    /// The name of the VolumeAttachment; empty if the volume needs none.
    #[serde(rename = "attachmentID")]
    pub attachment: String,
    /// For a raw block volume, another PersistentVolume with the same handle, under whose name the
    /// disk is staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged_as: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lifecycle {
    #[default]
    Persistent,
    Ephemeral,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mode {
    #[default]
    Filesystem,
    Block,
}

/// As upstream names attachments and inline volumes.
pub fn hashed_name(parts: &[&str]) -> String {
    format!("csi-{}", hex::encode(Sha256::digest(parts.concat())))
}

/// The inverse of [`Record::target`].
pub fn owner_of(root: &Path, target: &Path) -> Option<Key> {
    let below = target.strip_prefix(root).ok()?.to_str()?;
    let (pod_uid, name) = match below.strip_prefix(&format!("{PLUGIN}/{DEVICES}/")) {
        Some(device) => device
            .split_once('/')
            .map(|(name, pod_uid)| (pod_uid, name))?,
        None => below
            .strip_prefix("pods/")?
            .strip_suffix("/mount")?
            .split_once(&format!("/{FOLDER}/"))?,
    };
    (!pod_uid.contains('/') && !name.contains('/')).then(|| (pod_uid.to_owned(), name.to_owned()))
}

impl Record {
    /// `None` if the volume is no driver's.
    pub fn of(pod_uid: &str, volume: &PersistentVolume) -> Option<Record> {
        let described = volume.spec.as_ref()?;
        let source = described.csi.as_ref()?;
        Some(Record {
            pod_uid: pod_uid.to_owned(),
            name: volume.metadata.name.clone()?,
            driver_name: source.driver.clone(),
            volume_handle: source.volume_handle.clone(),
            volume_mode: if described.volume_mode.as_deref() == Some("Block") {
                Mode::Block
            } else {
                Mode::Filesystem
            },
            ..Record::default()
        })
    }

    /// As much as [`Record::unique_name`] tells.
    pub fn of_unique_name(name: &str) -> Option<Record> {
        let (driver, handle) = name.strip_prefix(UNIQUE_PREFIX)?.split_once('^')?;
        Some(Record {
            driver_name: driver.to_owned(),
            volume_handle: handle.to_owned(),
            ..Record::default()
        })
    }

    pub fn attach_to(&mut self, node: &str) {
        self.attachment = hashed_name(&[&self.volume_handle, &self.driver_name, node]);
    }

    /// Takes the staging path of another use of the same disk: a driver stages a disk once for a
    /// node.
    pub fn share_staging<'a>(&mut self, others: impl Iterator<Item = &'a Record>) {
        let mut raw = others.filter(|other| other.volume_mode == Mode::Block);
        let same = raw.find(|other| other.unique_name() == self.unique_name());
        self.staged_as = same
            .map(|other| other.staging_name().to_owned())
            .filter(|name| *name != self.name);
    }

    fn staging_name(&self) -> &str {
        self.staged_as.as_ref().unwrap_or(&self.name)
    }

    /// The same for all pods that have the volume, as a node's status lists it.
    pub fn unique_name(&self) -> String {
        format!("{UNIQUE_PREFIX}{}^{}", self.driver_name, self.volume_handle)
    }

    fn directory(&self, root: &Path) -> PathBuf {
        root.join("pods")
            .join(&self.pod_uid)
            .join(FOLDER)
            .join(&self.name)
    }

    /// Where the driver puts the volume for the pod.
    pub fn target(&self, root: &Path) -> PathBuf {
        match self.volume_mode {
            Mode::Filesystem => self.directory(root).join("mount"),
            Mode::Block => root
                .join(PLUGIN)
                .join(DEVICES)
                .join(&self.name)
                .join(&self.pod_uid),
        }
    }

    /// Where it puts it for the node.
    pub fn staging(&self, root: &Path) -> PathBuf {
        let handle = hex::encode(Sha256::digest(&self.volume_handle));
        match self.volume_mode {
            Mode::Filesystem => root
                .join(PLUGIN)
                .join(&self.driver_name)
                .join(handle)
                .join("globalmount"),
            Mode::Block => root
                .join(PLUGIN)
                .join("volumeDevices/staging")
                .join(self.staging_name()),
        }
    }

    /// Writes it down, and makes the directory that the driver expects around the target. Blocks
    /// until it is on disk: a driver must hear of the end of a volume also after a power cut.
    pub fn save(&self, root: &Path) -> io::Result<()> {
        let directory = self.directory(root);
        Durable.create_directory(&directory, PARENTS)?;
        self.target(root)
            .parent()
            .map_or(Ok(()), std::fs::create_dir_all)?;
        Durable.write(&directory.join(FILE), &serde_json::to_vec(self)?, 0o644)
    }

    pub fn is_saved(&self, root: &Path) -> io::Result<bool> {
        self.directory(root).join(FILE).try_exists()
    }

    /// If a power cut brings it back, the driver is told once more.
    pub fn remove(&self, root: &Path) -> io::Result<()> {
        Volatile.remove(&self.directory(root).join(FILE))
    }

    /// All that agents before this one wrote down or left mounted.
    pub fn all(root: &Path) -> io::Result<BTreeMap<Key, Found>> {
        let mounts = MountPoints::read(root)?;
        let mounted = mounts.iter().filter_map(|point| owner_of(root, point));
        let mut all: BTreeMap<Key, Found> = mounted.map(|key| (key, Found::Unknown)).collect();
        let below =
            |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten();
        for volume in below(root.join("pods")).flat_map(|pod| below(pod.path().join(FOLDER))) {
            let path = volume.path().join(FILE);
            let found = match nodeagent_host::damage::read_json(&path) {
                Ok(record) => record.map(Found::Recorded),
                Err(Failure::Damaged(error) | Failure::Inconclusive(error)) => {
                    tracing::warn!(path = %path.display(), %error, "cannot read a volume's file");
                    Some(Found::Unknown)
                }
            };
            all.extend(owner_of(root, &volume.path().join("mount")).zip(found));
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raw(name: &str) -> Record {
        Record {
            pod_uid: "pod".into(),
            name: name.into(),
            volume_mode: Mode::Block,
            ..Record::default()
        }
    }

    #[test]
    fn a_volume_with_a_damaged_record_is_unknown_and_not_gone() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let (root, record) = (directory.path(), raw("data"));
        let key = owner_of(root, &record.target(root)).expect("a target");
        record.save(root)?;
        assert_eq!(Record::all(root)?[&key], Found::Recorded(record.clone()));
        std::fs::write(record.directory(root).join(FILE), "{")?;
        assert_eq!(Record::all(root)?[&key], Found::Unknown);
        Ok(())
    }

    #[test]
    fn raw_volumes_with_one_handle_are_staged_once() {
        let (first, mut second, mut third) = (raw("first"), raw("second"), raw("third"));
        second.share_staging([&first].into_iter());
        third.share_staging([&second].into_iter());
        assert_eq!(third.staging(Path::new("/")), first.staging(Path::new("/")));
    }
}
