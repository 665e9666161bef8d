//! One containerd a node: its own root, state, sockets and runc state, so that several live side by
//! side.

use std::path::{Path, PathBuf};

use keelson_terminal::Result;

use crate::cluster::Layout;
use crate::files;

/// The subdirectories of containerd's directory that hold the blobs of images, and their unpacked
/// layers.
pub const CONTENT: &str = "io.containerd.content.v1.content";
pub const OVERLAYFS: &str = "io.containerd.snapshotter.v1.overlayfs";

pub fn configuration_file(layout: &Layout, node: &str) -> PathBuf {
    layout
        .configuration()
        .join(format!("containerd-{node}.toml"))
}

/// Its databases, blobs and snapshots.
pub fn root(layout: &Layout, node: &str) -> PathBuf {
    layout.node_state(node).join("containerd")
}

/// Writes the daemon's configuration. The node agent drives containerd itself, so its CRI is off,
/// which saves memory.
pub fn write_configuration(layout: &Layout, node: &str) -> Result<()> {
    let state = layout.node_state(node);
    let runtime = layout.node_runtime(node);
    files::directory(&state, 0o711)?;
    files::directory(&runtime, 0o711)?;
    let text = format!(
        r#"# Written by keelson up: changes are lost.
version = 2
root = {root}
state = {run}
oom_score = 0
disabled_plugins = [
  "io.containerd.cri.v1.images",
  "io.containerd.cri.v1.runtime",
  "io.containerd.grpc.v1.cri",
  "io.containerd.internal.v1.opt",
  "io.containerd.internal.v1.tracing",
  "io.containerd.podsandbox.controller.v1.podsandbox",
  "io.containerd.tracing.processor.v1.otlp",
  "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.zfs",
]

[grpc]
  address = {socket}

[ttrpc]
  address = {ttrpc}

[plugins."io.containerd.gc.v1.scheduler"]
  startup_delay = "1s"
  # Checks for garbage every second. By default the period is 49 times a collection's duration: some 30 ms on an empty node.
  pause_threshold = 0.0
"#,
        root = quoted(&root(layout, node)),
        run = quoted(&runtime.join("containerd")),
        socket = quoted(&layout.containerd_socket(node)),
        ttrpc = quoted(&runtime.join("containerd.ttrpc.sock")),
    );
    files::write(&configuration_file(layout, node), text.as_bytes(), 0o600)
}

/// A TOML basic string.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
