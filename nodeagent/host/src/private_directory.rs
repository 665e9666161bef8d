//! Directories that the machine's other users cannot enter.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// For root and its group, as the kubelet has its own: log collectors and storage plugins rely on
/// the group.
const MODE: u32 = 0o750;

/// Makes the directory, or closes one that an earlier release left open. The directories above it
/// keep their modes.
pub fn ensure(path: &Path) -> io::Result<()> {
    keelson_files::Durable.create_directory(path, MODE)?;
    let mode = path.metadata()?.permissions().mode();
    std::fs::set_permissions(path, Permissions::from_mode(mode & (0o7000 | MODE)))
}
