//! The records of the NFS servers that run on this node.

use std::io;
use std::path::{Path, PathBuf};

use keelson_files::Volatile;
use keelson_volumes::Volume;
use keelson_volumes::sharing::Server;
use nodeagent_host::untrusted::if_found;
use serde::{Deserialize, Serialize};

const RECORD: &str = "record.json";

/// Each server has a directory with its volume's name, from before its start until after its end.
/// That counts as a use of the volume.
#[derive(Clone)]
pub struct Servers(PathBuf);

/// It is written when the server has started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub server: Server,
    /// The ID of its network namespace.
    pub network: String,
    /// The device and the inode of the directory that it exports.
    pub exported: (u64, u64),
}

impl Servers {
    pub fn new(runtime_directory: &Path) -> Servers {
        Servers(runtime_directory.join(super::DIRECTORY).join("servers"))
    }

    pub fn directory(&self, volume: &str) -> PathBuf {
        self.0.join(volume)
    }

    pub fn names(&self) -> io::Result<Vec<String>> {
        let entries = if_found(std::fs::read_dir(&self.0))?.into_iter().flatten();
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    pub fn record(&self, volume: &str) -> Option<Record> {
        serde_json::from_slice(&std::fs::read(self.directory(volume).join(RECORD)).ok()?).ok()
    }

    pub fn save(&self, volume: &str, record: &Record) -> io::Result<()> {
        Volatile.write(
            &self.directory(volume).join(RECORD),
            &serde_json::to_vec(record)?,
            0o600,
        )
    }

    /// Returns the volume's server as `node` knows it. An autonomous node may be unable to report
    /// its own.
    pub fn of(&self, volume: &Volume, node: &str) -> Option<Server> {
        match volume.node == node {
            true => self.record(&volume.name).map(|record| record.server),
            false => volume.sharing.as_ref()?.server.clone(),
        }
    }
}
