//! Devices of a container: those asked for, and all of the host's for a privileged one.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxDevice, LinuxDeviceBuilder, LinuxDeviceType};

use super::invalid;
use crate::{ContainerSpec, Error};

/// A device node to create in a container, with its cgroup permissions (letters of `rwm`).
pub struct ContainerDevice {
    pub node: LinuxDevice,
    pub permissions: String,
}

/// The most devices that are collected from the host's `/dev` for a privileged container.
const MAX_HOST_DEVICES: usize = 4096;

/// Returns the devices that the spec lists, and for a privileged container the host's devices too.
pub fn of_container(spec: &ContainerSpec) -> Result<Vec<ContainerDevice>, Error> {
    let mut devices = Vec::new();
    if spec.security.privileged {
        collect(Path::new("/dev"), &mut devices);
    }
    for device in &spec.devices {
        let node = device_node(&device.source, &device.destination)?.ok_or_else(|| {
            Error::InvalidSpec(format!("{} is not a device", device.source.display()))
        })?;
        devices.retain(|known| known.node.path() != node.path());
        devices.push(ContainerDevice {
            node,
            permissions: device.permissions.clone(),
        });
    }
    Ok(devices)
}

/// Adds the device nodes below `directory` to `devices`. Skips unreadable entries, and the
/// terminals, shared memory and message queues, of which a container has its own.
fn collect(directory: &Path, devices: &mut Vec<ContainerDevice>) {
    const SKIPPED_NAMES: [&str; 7] = [
        "pts",
        "shm",
        "fd",
        "mqueue",
        "console",
        ".lxc",
        ".lxd-mounts",
    ];
    let Ok(entries) = fs::read_dir(directory) else {
        return;
    };
    for entry in entries.flatten() {
        let path = entry.path();
        let own = path
            .file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| SKIPPED_NAMES.contains(&name));
        if own || devices.len() >= MAX_HOST_DEVICES {
            continue;
        }
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => collect(&path, devices),
            Ok(kind) if kind.is_symlink() => {}
            Ok(_) => {
                if let Ok(Some(node)) = device_node(&path, &path) {
                    devices.push(ContainerDevice {
                        node,
                        permissions: "rwm".into(),
                    });
                }
            }
            Err(_) => {}
        }
    }
}

/// Describes the host device `source` as an OCI device at `destination`. Returns `None` if `source`
/// is not a device.
fn device_node(source: &Path, destination: &PathBuf) -> Result<Option<LinuxDevice>, Error> {
    let metadata = fs::metadata(source).map_err(Error::io("looking at device", source))?;
    let kind = metadata.file_type();
    let kind = if kind.is_char_device() {
        LinuxDeviceType::C
    } else if kind.is_block_device() {
        LinuxDeviceType::B
    } else {
        return Ok(None);
    };
    LinuxDeviceBuilder::default()
        .path(destination)
        .typ(kind)
        .major(i64::from(nix::libc::major(metadata.rdev())))
        .minor(i64::from(nix::libc::minor(metadata.rdev())))
        .file_mode(metadata.mode() & 0o7777)
        .uid(metadata.uid())
        .gid(metadata.gid())
        .build()
        .map(Some)
        .map_err(invalid)
}
