//! Slots: small numbers that keep clusters on one machine apart. A slot is reserved by a file that
//! names its cluster.
//!
//! A cluster's ports, links, subnets and cgroups all follow from its slot.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use keelson_formats::terminal::quoted;
use keelson_terminal::{Error, Result};
use nix::fcntl::Flock;

use crate::cluster::Ports;
use crate::files;

const DIRECTORY: &str = "/run/keelson-slots";
/// More clusters than this on one machine are refused.
const SLOTS: u8 = 64;

fn reservation(slot: u8) -> PathBuf {
    Path::new(DIRECTORY).join(slot.to_string())
}

/// The root of the cluster that has reserved it last.
pub fn holder(slot: u8) -> Option<String> {
    std::fs::read_to_string(reservation(slot)).ok()
}

/// A slot of a cluster's own. Until this is dropped nobody else gets one; then the cluster's file
/// has to be there, or the slot is free again.
pub struct Reserved {
    pub slot: u8,
    _lock: Flock<File>,
}

/// Reserves a slot for the cluster at `root`: the one that it has, the one that it `wants`, or the
/// first whose ports are free.
pub fn reserve(root: &Path, wanted: Option<u8>) -> Result<Reserved> {
    reserve_except(root, wanted, &[])
}

/// The same, without the slots of clusters that may be stopped just now.
pub fn reserve_except(root: &Path, wanted: Option<u8>, spared: &[u8]) -> Result<Reserved> {
    let lock = files::lock(Path::new(DIRECTORY))?;
    let slot = choose(root, wanted, spared)?;
    files::write_volatile(&reservation(slot), root.to_string_lossy().as_bytes(), 0o644)?;
    Ok(Reserved { slot, _lock: lock })
}

fn choose(root: &Path, wanted: Option<u8>, spared: &[u8]) -> Result<u8> {
    let root = root.to_string_lossy();
    if let Some(slot) = wanted {
        return match holder(slot) {
            Some(other)
                if other != root && Path::new(&other).join("etc/keelson/cluster.json").exists() =>
            {
                Err(Error::new(format!(
                    "the cluster's slot {slot} is in use by the cluster at {other}"
                ))
                .hint(format!(
                    "stop that one first: keelson down --root {}",
                    quoted(&other)
                )))
            }
            _ => Ok(slot),
        };
    }
    for slot in (0..SLOTS).filter(|slot| !spared.contains(slot)) {
        let free = match holder(slot) {
            Some(other) if other == root => true,
            // A reservation of a cluster that was deleted by hand is void.
            Some(other) => {
                !Path::new(&other).join("etc/keelson/cluster.json").exists() && ports_are_free(slot)
            }
            None => ports_are_free(slot),
        };
        if free {
            return Ok(slot);
        }
    }
    Err(Error::new(format!(
        "all {SLOTS} cluster slots of this machine are taken"
    ))
    .hint("remove a cluster with `keelson down --purge --root DIR`"))
}

/// Gives the slot back.
pub fn release(slot: u8) -> Result<()> {
    let _lock = files::lock(Path::new(DIRECTORY))?;
    files::remove_with_parents(&reservation(slot), Path::new("/run"))
}

fn ports_are_free(slot: u8) -> bool {
    let ports = Ports::of(slot);
    let all = [
        ports.of_server(),
        ports.of_node(),
        vec![ports.join, ports.certificates],
    ]
    .concat();
    all.into_iter()
        .all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}
