//! Shipped code writes files through `proto/files`, and says there whether they must outlive a
//! power cut.

use crate::one_way::{self, Exception};

/// What creates, replaces or syncs a file in another way.
const OTHER_WAYS: [&str; 15] = [
    "fs::write",
    "fs::copy",
    "fs::rename",
    "renameat(",
    "renameat2(",
    "hard_link(",
    "File::create",
    ".write(true)",
    ".append(true)",
    "O_CREAT",
    ".persist(",
    ".persist_noclobber(",
    ".sync_all(",
    ".sync_data(",
    "fsync(",
];

const EXCEPTIONS: &[Exception] = &[
    (
        "apiserver/auth/src/audit/rotation.rs",
        &[".append(true)"],
        "a log",
    ),
    (
        "apiserver/history/src/files/archive.rs",
        &[".sync_data("],
        "blocks with checksums are appended",
    ),
    (
        "apiserver/history/src/files/segment.rs",
        &[".write(true)"],
        "blocks with checksums are appended",
    ),
    (
        "cni-bridge/src/host_local/store.rs",
        &[".write(true)"],
        "a lock",
    ),
    (
        "deploy/cli/src/history/at.rs",
        &["fs::write"],
        "a temporary file, on systems that proto/files does not serve",
    ),
    (
        "deploy/fleet/src/installation.rs",
        &["hard_link("],
        "further names of binaries",
    ),
    (
        "deploy/keelson/src/remote/support.rs",
        &[".write(true)"],
        "an archive for the user, which replaces no file",
    ),
    (
        "deploy/keelson/src/upgrade/kept.rs",
        &["hard_link("],
        "further names of binaries",
    ),
    (
        "deploy/supervisor/src/daemon/restarts.rs",
        &["fs::copy", ".write(true)"],
        "a log",
    ),
    (
        "deploy/machine/src/files/mod.rs",
        &["renameat2("],
        "two trees that are durable already",
    ),
    (
        "deploy/machine/src/processes/supervisor.rs",
        &[".append(true)"],
        "logs and a lock",
    ),
    (
        "deploy/supervisor/src/runtime/loaded_images.rs",
        &["hard_link("],
        "further names of blobs",
    ),
    (
        "nodeagent/server/src/cri/socket.rs",
        &["hard_link("],
        "further names of a socket",
    ),
    (
        "nodeagent/src/guard/watchdog.rs",
        &[".write(true)"],
        "a device",
    ),
    (
        "nodeagent/runtime/src/declared_volumes.rs",
        &["File::create", "hard_link("],
        "made anew for each container",
    ),
    (
        "nodeagent/runtime/src/logs.rs",
        &[".write(true)"],
        "named pipes",
    ),
    (
        "nodeagent/runtime/src/stdin.rs",
        &[".write(true)"],
        "a named pipe",
    ),
    (
        "nodeagent/runtime/src/user_namespace.rs",
        &["File::create"],
        "a mount point",
    ),
    (
        "nodeagent/resources/src/volumes/atomic_writer.rs",
        &[".write(true)"],
        "compared with its source at each start",
    ),
    (
        "nodeagent/resources/src/volumes/host_path.rs",
        &[".write(true)"],
        "an empty file that a pod asks for",
    ),
    (
        "nodeagent/resources/src/volumes/sub_paths.rs",
        &["File::create"],
        "a mount point",
    ),
    (
        "nodeagent/tunnel/src/device/userspace.rs",
        &[".persist("],
        "a TUN device",
    ),
    (
        "nodeagent/volumes/src/moves/receiver.rs",
        &[".write(true)", "hard_link("],
        "a tree that is synced as a whole",
    ),
    (
        "nodeagent/volumes/src/restore/writer.rs",
        &["File::create", "hard_link("],
        "a tree that is synced as a whole",
    ),
    (
        "nodeagent/volumes/src/sized/balloon.rs",
        &[".write(true)", ".sync_all("],
        "blocks are allocated and freed in place",
    ),
    (
        "nodeagent/volumes/src/image_files.rs",
        &[".write(true)", ".sync_all("],
        "images, which loop devices write in place",
    ),
    (
        "nodeagent/volumes/src/untrusted/tree.rs",
        &["renameat("],
        "a tree that is being removed",
    ),
    (
        "proto/process/src/telemetry/span_file.rs",
        &[".append(true)"],
        "a log",
    ),
    (
        "raftstore/src/disk/sled_storage.rs",
        &[".sync_all(", ".sync_data("],
        "sled's own files",
    ),
    (
        "raftstore/src/disk/state_files.rs",
        &["File::create", ".write(true)", ".sync_all("],
        "a copy of sled's files",
    ),
    (
        "raftstore/src/disk/synchronous.rs",
        &[".write(true)", ".sync_all("],
        "sled's own file",
    ),
    (
        "raftstore/src/journal/files.rs",
        &[".write(true)", ".sync_data("],
        "frames with checksums are appended",
    ),
];

#[test]
fn files_are_written_one_way() {
    one_way::check(
        |file| !file.starts_with("proto/files/"),
        &OTHER_WAYS,
        EXCEPTIONS,
        "keelson_files",
    );
}
