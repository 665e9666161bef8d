//! The volumes of a pod: their content on the node, and where containers see it.
//!
//! Everything is idempotent: a volume that is in place is left as it is, so the agent can be killed
//! at any moment and set the same volumes up again. Content that the agent makes (ConfigMaps,
//! Secrets, tokens …) changes in running pods whenever its source does, by [`atomic_writer`].

pub mod atomic_writer;
pub mod certificates;
pub mod claimed;
pub mod directories;
mod empty_dir;
pub mod exclusive;
mod host_path;
pub mod local_mounts;
pub mod mounts;
mod nested;
mod nfs;
pub mod ownership;
pub mod payload;
pub mod provision;
pub mod room;
pub mod shared;
pub mod standbys;
pub mod sub_paths;
mod tmpfs;
pub mod tokens;
pub mod trust_bundles;
mod unmounting;

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
pub use nodeagent_host::machine::{kernel, kubelet_directory};

use crate::environment::ConfigError;
use crate::spec;

/// The subdirectory of a pod's `volumes` that has the symlinks to its PersistentVolumeClaim and CSI
/// volumes.
const CLAIMS: &str = "keelson.dev~claim";

/// The subdirectory of a pod's `volumes` that has its emptyDirs.
const EMPTY_DIRS: &str = "kubernetes.io~empty-dir";

/// A volume that cannot be set up now; the text is that of upstream's FailedMount event.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    Content { volume: String, source: ConfigError },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    Write {
        volume: String,
        source: atomic_writer::Error,
    },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {reason}")]
    Refused { volume: String, reason: String },
    #[error("{step} failed for volume \"{volume}\" : {reason}")]
    Driver {
        step: &'static str,
        volume: String,
        reason: String,
    },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {action} {path}: {source}")]
    Io {
        volume: String,
        action: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "Unable to attach or mount volumes: unmounted volumes=[{volume}], unattached volumes=[], failed to process volumes=[{volume}]: error processing PVC {claim}: {reason}"
    )]
    Claim {
        volume: String,
        claim: String,
        reason: String,
    },
    #[error(
        "Unable to attach or mount volumes: volume \"{volume}\" has a type that this node does not support"
    )]
    Unsupported { volume: String },
}

/// The plugin part of a volume's directory, as upstream's kubelet names them.
fn plugin(volume: &Volume) -> Option<&'static str> {
    if volume.empty_dir.is_some() {
        Some(EMPTY_DIRS)
    } else if volume.config_map.is_some() {
        Some("kubernetes.io~configmap")
    } else if volume.secret.is_some() {
        Some("kubernetes.io~secret")
    } else if volume.projected.is_some() {
        Some("kubernetes.io~projected")
    } else if volume.downward_api.is_some() {
        Some("kubernetes.io~downward-api")
    } else if volume.nfs.is_some() {
        Some("kubernetes.io~nfs")
    } else if volume.image.is_some() {
        Some("kubernetes.io~image")
    } else {
        None
    }
}

/// The host's path of a volume's content; `None` for a kind of volume that is not supported.
pub fn path(pod_directory: &Path, volume: &Volume) -> Option<PathBuf> {
    if let Some(host_path) = &volume.host_path {
        return Some(kubelet_directory::resolve(
            kubelet_directory::of_pod(pod_directory),
            Path::new(&host_path.path),
        ));
    }
    if let Some(path) = claimed::path(pod_directory, volume) {
        return Some(path);
    }
    Some(all(pod_directory).join(plugin(volume)?).join(&volume.name))
}

/// Returns the directory that holds all volumes of a pod.
pub fn all(pod_directory: &Path) -> PathBuf {
    pod_directory.join("volumes")
}

/// Returns the directory that holds all emptyDirs of a pod.
pub fn empty_dirs(pod_directory: &Path) -> PathBuf {
    all(pod_directory).join(EMPTY_DIRS)
}

/// Returns true if the volume holds a Secret, a token or a key. Such a volume gets a tmpfs, so that
/// it never touches the disk.
fn in_memory(volume: &Volume) -> bool {
    let mut projections = spec::projections(volume).iter();
    volume.secret.is_some()
        || projections.any(|source| {
            source.service_account_token.is_some()
                || source.secret.is_some()
                || source.pod_certificate.is_some()
        })
}

/// Returns true if a volume that has been set up is gone, because somebody has unmounted or removed
/// it. A container would get an empty directory of the node's disk in its place. Blocks.
pub fn is_gone(pod_directory: &Path, volume: &Volume) -> bool {
    let Some(path) = path(pod_directory, volume).filter(|_| volume.host_path.is_none()) else {
        return false;
    };
    let medium = volume.empty_dir.as_ref().and_then(|it| it.medium.as_ref());
    let is_mount =
        in_memory(volume) || volume.nfs.is_some() || medium.is_some_and(|it| !it.is_empty());
    match tmpfs::is_mount_point(&path) {
        Ok(is_mounted) => is_mount && !is_mounted,
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Returns true if the container can write to a volume that outlives its pod and may lie on the
/// node's own disk.
pub fn writes_persistent_data(pod: &Pod, container: &Container) -> bool {
    let mut persistent = (spec::spec(pod).volumes.iter().flatten())
        .filter(|volume| volume.persistent_volume_claim.is_some() || volume.host_path.is_some());
    let writable = container
        .volume_mounts
        .iter()
        .flatten()
        .filter(|mount| mount.read_only != Some(true));
    persistent.any(|volume| writable.clone().any(|mount| mount.name == volume.name))
}

/// Sets up one volume. `files` is its content if the agent makes it ([`payload::Origin::files`]).
/// Blocks.
pub fn set_up(
    pod_directory: &Path,
    pod: &Pod,
    volume: &Volume,
    files: Option<payload::Files>,
) -> Result<(), Error> {
    let unsupported = || Error::Unsupported {
        volume: volume.name.clone(),
    };
    let path = path(pod_directory, volume).ok_or_else(unsupported)?;
    if let Some(source) = &volume.host_path {
        return host_path::check(&path, source.type_.as_deref().unwrap_or_default()).map_err(
            |reason| Error::Refused {
                volume: volume.name.clone(),
                reason,
            },
        );
    }
    if let Some(source) = &volume.empty_dir {
        let page_size =
            crate::huge_pages::of_medium(source.medium.as_deref().unwrap_or_default(), pod);
        if let Some(page_size) = page_size.map_err(|reason| Error::Refused {
            volume: volume.name.clone(),
            reason,
        })? {
            return empty_dir::set_up_huge(&path, page_size, fs_group(pod))
                .map_err(|failure| failure.of(&volume.name));
        }
        return empty_dir::set_up(&path, source, fs_group(pod))
            .map_err(|failure| failure.of(&volume.name));
    }
    if let Some(source) = &volume.nfs {
        return nfs::ensure(
            &path,
            &source.server,
            &source.path,
            source.read_only == Some(true),
            &[],
        )
        .map_err(|problem| problem.of(&volume.name));
    }
    if volume.image.is_some() {
        // The runtime has mounted it.
        return Ok(());
    }
    let files = files.ok_or_else(unsupported)?;
    let files = files.map_err(|source| Error::Content {
        volume: volume.name.clone(),
        source,
    })?;
    if in_memory(volume) {
        tmpfs::ensure(&path, tmpfs::Options::default())
            .map_err(|failure| failure.of(&volume.name))?;
    }
    atomic_writer::write(&path, &files)
        .map(drop)
        .map_err(|source| Error::Write {
            volume: volume.name.clone(),
            source,
        })
}

/// Makes a directory for a mount; true where something is mounted there already. Blocks.
pub fn make_mount_point(path: &Path) -> Result<bool, Failure> {
    std::fs::create_dir_all(path).map_err(Failure::at("make", path))?;
    tmpfs::is_mount_point(path).map_err(Failure::at("stat", path))
}

/// Creates the volume's symlink in the pod's directory. It points to `target`, where the content
/// has been prepared. Blocks.
pub fn lead_to(pod_directory: &Path, volume: &Volume, target: &Path) -> Result<(), Error> {
    let link = path(pod_directory, volume).ok_or_else(|| Error::Unsupported {
        volume: volume.name.clone(),
    })?;
    claimed::ensure_symlink(&link, target).map_err(|failure| failure.of(&volume.name))
}

pub fn fs_group(pod: &Pod) -> Option<u32> {
    let security = spec::spec(pod).security_context.as_ref()?;
    security
        .fs_group
        .and_then(|group| u32::try_from(group).ok())
}

/// Unmounts everything below the pod's directory, so that the caller can safely remove the
/// directory. Blocks.
pub fn tear_down(pod_directory: &Path) -> std::io::Result<()> {
    local_mounts::release(pod_directory)?;
    unmounting::unmount_below(pod_directory)
}

/// An operation of the file system that failed, before it is known for which volume.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path}: {source}")]
pub struct Failure {
    action: &'static str,
    path: PathBuf,
    source: std::io::Error,
}

impl Failure {
    /// Returns a function for `map_err` that adds the action and the path to an I/O error.
    fn at(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
        let path = path.to_owned();
        move |source| Failure {
            action,
            source: nodeagent_host::machine::readings::name_lack_of_inodes(source, &path),
            path,
        }
    }

    /// Converts the failure into an error that names the volume.
    fn of(self, volume: impl Into<String>) -> Error {
        Error::Io {
            volume: volume.into(),
            action: self.action,
            path: self.path,
            source: self.source,
        }
    }
}

/// The reason why a volume could not be set up, without the volume's name: a message, or a failed
/// file system operation.
#[derive(Debug)]
pub enum Problem {
    Refused(String),
    Failed(Failure),
}

impl Problem {
    /// Converts the problem into an error that names the volume.
    pub fn of(self, volume: &str) -> Error {
        match self {
            Problem::Refused(reason) => Error::Refused {
                volume: volume.to_owned(),
                reason,
            },
            Problem::Failed(failure) => failure.of(volume),
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Problem {
        Problem::Failed(failure)
    }
}
