//! The plugin registry: a plugin makes itself known by a socket in `plugins_registry`, and is gone
//! when that is.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nodeagent_host::machine::kubelet_directory;
use prost::Message;

use super::client::{CallError, call};

pub const FOLDER: &str = "plugins_registry";
pub const CSI_PLUGIN: &str = "CSIPlugin";
pub const DEVICE_PLUGIN: &str = "DevicePlugin";
pub const DRA_PLUGIN: &str = "DRAPlugin";

const INFO_TIMEOUT: Duration = Duration::from_secs(10);
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// When it was made, which tells it from an earlier one of its name, and its path.
pub type Socket = ((i64, i64), PathBuf);

#[derive(Message)]
pub struct PluginInfo {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub supported_versions: Vec<String>,
}

#[derive(Message)]
struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    registered: bool,
    #[prost(string, tag = "2")]
    error: String,
}

impl PluginInfo {
    pub async fn of(socket: &Path) -> Result<PluginInfo, CallError> {
        call(
            socket,
            "/pluginregistration.Registration/GetInfo",
            &(),
            INFO_TIMEOUT,
        )
        .await
    }

    /// Where the plugin says that it serves: at the socket by which it registered, unless it names
    /// another.
    pub fn named_endpoint<'a>(&'a self, socket: &'a Path) -> &'a Path {
        let endpoint = self.endpoint.trim_start_matches("unix://");
        if endpoint.is_empty() {
            socket
        } else {
            Path::new(endpoint)
        }
    }

    /// The same as the agent with the directory `root` reaches it.
    pub fn local_endpoint(&self, root: &Path, socket: &Path) -> PathBuf {
        kubelet_directory::resolve(root, self.named_endpoint(socket))
    }
}

/// Tells a plugin that it is registered, or why it is not.
pub async fn notify(socket: &Path, error: Option<String>) {
    let status = RegistrationStatus {
        registered: error.is_none(),
        error: error.unwrap_or_default(),
    };
    let method = "/pluginregistration.Registration/NotifyRegistrationStatus";
    // A registrar that hears of a failure ends without a response.
    let _ = call::<()>(socket, method, &status, NOTIFY_TIMEOUT).await;
}

pub fn sockets(folder: &Path) -> BTreeSet<Socket> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let shown = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let socket = |entry: std::fs::DirEntry| {
        let file = entry
            .metadata()
            .ok()
            .filter(|file| file.file_type().is_socket())?;
        Some(((file.mtime(), file.mtime_nsec()), entry.path()))
    };
    shown.filter_map(socket).collect()
}
