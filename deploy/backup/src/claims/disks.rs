//! Tells whether a directory of backups is on the same disk as a volume. Partitions and logical
//! volumes count as their disks.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{image_mode, node_of};
use keelson_machine::cluster::Layout;
use nix::sys::stat::{major, minor};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use crate::volumes::Record;

/// Returns those of this machine's nodes on which the volume is, or would be after a move, on the
/// same disk as the directory.
pub fn nodes_sharing(
    layout: &Layout,
    nodes: &[String],
    directory: &Path,
    volume: &PersistentVolume,
) -> Vec<String> {
    let can_have_it =
        |node: &&String| Record::hand_made_path(volume).is_none() || node_of(volume) == Some(node);
    let nodes = nodes.iter().filter(can_have_it);
    // Memory is no other disk, and is lost even sooner.
    if statfs(directory).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC) {
        return nodes.cloned().collect();
    }
    let of_backups = disks_of(directory);
    let shares = |node: &&String| {
        let own_path = data_path(volume).filter(|_| node_of(volume) == Some(node));
        !disks_of(&own_path.unwrap_or_else(|| layout.node_state(node))).is_disjoint(&of_backups)
    };
    nodes.filter(shares).cloned().collect()
}

/// Returns a path on the disk that holds the volume's data. The path of a sized volume is on a loop
/// device, whose image is in the directory three levels above.
fn data_path(volume: &PersistentVolume) -> Option<PathBuf> {
    if let Some(path) = Record::hand_made_path(volume) {
        return Some(path.into());
    }
    let path = Path::new(&volume.spec.as_ref()?.local.as_ref()?.path);
    Some(
        if image_mode(volume).is_some() {
            path.ancestors().nth(3)?
        } else {
            path
        }
        .to_owned(),
    )
}

/// Returns the directories in sysfs of the disks below a path. A file system without a block device
/// stands for itself.
fn disks_of(path: &Path) -> BTreeSet<PathBuf> {
    let Some(existing) = path.ancestors().find_map(|above| above.canonicalize().ok()) else {
        return BTreeSet::new();
    };
    let Ok(found) = existing.metadata() else {
        return BTreeSet::new();
    };
    // Each subvolume of btrfs has a device number of its own, with the major number 0.
    let device = if major(found.dev()) == 0 {
        mounted_device(&existing)
    } else {
        None
    }
    .unwrap_or(found.dev());
    whole_disks(Path::new(&format!(
        "/sys/dev/block/{}:{}",
        major(device),
        minor(device)
    )))
}

/// Returns the block device that is mounted at or above the path.
fn mounted_device(path: &Path) -> Option<u64> {
    let mounts = keelson_files::mounts::read().ok()?;
    let source = &keelson_files::mounts::holder(&mounts, path)?.source;
    Some(
        source
            .starts_with("/dev")
            .then_some(source)?
            .metadata()
            .ok()?
            .rdev(),
    )
}

fn whole_disks(device: &Path) -> BTreeSet<PathBuf> {
    let mut device = device.canonicalize().unwrap_or_else(|_| device.to_owned());
    if device.join("partition").exists() {
        device.pop();
    }
    let below = std::fs::read_dir(device.join("slaves"))
        .into_iter()
        .flatten()
        .flatten();
    let disks = BTreeSet::from_iter(below.flat_map(|entry| whole_disks(&entry.path())));
    if disks.is_empty() {
        [device].into()
    } else {
        disks
    }
}
