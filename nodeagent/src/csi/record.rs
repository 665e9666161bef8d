//! What has to be known to take a volume from a pod when the API knows neither any more, and the paths that follow from it.
//!
//! Paths and the file's keys are the kubelet's: drivers and backup programs look for them.

use std::io;
use std::path::{Path, PathBuf};

use keelson_files::damage::Failure;
use keelson_files::{Durable, PARENTS, Volatile};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const FOLDER: &str = "volumes/kubernetes.io~csi";
const PLUGIN: &str = "plugins/kubernetes.io/csi";
const FILE: &str = "vol_data.json";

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

impl Record {
    /// The same for all pods that have the volume, as a node's status lists it.
    pub fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver_name, self.volume_handle)
    }

    fn directory(&self, root: &Path) -> PathBuf {
        root.join("pods").join(&self.pod_uid).join(FOLDER).join(&self.name)
    }

    /// Where the driver puts the volume for the pod.
    pub fn target(&self, root: &Path) -> PathBuf {
        match self.volume_mode {
            Mode::Filesystem => self.directory(root).join("mount"),
            Mode::Block => root.join(PLUGIN).join("volumeDevices/publish").join(&self.name).join(&self.pod_uid),
        }
    }

    /// Where it puts it for the node.
    pub fn staging(&self, root: &Path) -> PathBuf {
        let handle = hex::encode(Sha256::digest(&self.volume_handle));
        match self.volume_mode {
            Mode::Filesystem => root.join(PLUGIN).join(&self.driver_name).join(handle).join("globalmount"),
            Mode::Block => root.join(PLUGIN).join("volumeDevices/staging").join(&self.name),
        }
    }

    /// Writes it down, and makes the directory that the driver expects around the target. Blocks until it is on disk: a driver must
    /// hear of the end of a volume also after a power cut.
    pub fn save(&self, root: &Path) -> io::Result<()> {
        let directory = self.directory(root);
        Durable.create_directory(&directory, PARENTS)?;
        self.target(root).parent().map_or(Ok(()), std::fs::create_dir_all)?;
        Durable.write(&directory.join(FILE), &serde_json::to_vec(self)?, 0o644)
    }

    pub fn is_saved(&self, root: &Path) -> bool {
        self.directory(root).join(FILE).exists()
    }

    /// If a power cut brings it back, the driver is told once more.
    pub fn remove(&self, root: &Path) -> io::Result<()> {
        Volatile.remove(&self.directory(root).join(FILE))
    }

    /// All that agents before this one wrote down.
    pub fn all(root: &Path) -> Vec<Record> {
        let below = |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten();
        let volumes = below(root.join("pods")).flat_map(|pod| below(pod.path().join(FOLDER)));
        let read = |path: PathBuf| match crate::damage::read_json(&path) {
            Ok(record) => record,
            Err(Failure::Damaged(error) | Failure::Inconclusive(error)) => {
                tracing::warn!(path = %path.display(), %error, "cannot read a volume's file");
                None
            }
        };
        volumes.filter_map(|volume| read(volume.path().join(FILE))).collect()
    }
}
