//! Creates files as a backup or another node describes them, in a tree that no pod reaches yet.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;
use rustic_core::repofile::{Node, NodeType};

use crate::{modes, record};

/// Creates a file that is neither a directory nor a regular one.
pub fn create_special(path: &Path, node: &Node) -> io::Result<()> {
    let (kind, device) = match node.node_type {
        NodeType::Dir | NodeType::File => return Err(io::ErrorKind::InvalidInput.into()),
        NodeType::Symlink { .. } => {
            return std::os::unix::fs::symlink(node.node_type.to_link(), path);
        }
        NodeType::Dev { device } => (SFlag::S_IFBLK, device),
        NodeType::Chardev { device } => (SFlag::S_IFCHR, device),
        NodeType::Fifo => (SFlag::S_IFIFO, 0),
        NodeType::Socket => (SFlag::S_IFSOCK, 0),
    };
    Ok(mknod(path, kind, Mode::empty(), device)?)
}

/// Sets a file's owner, extended attributes, mode and times. A change of the owner clears the
/// setuid bit and the capabilities, so it comes first. No call follows a symlink.
pub fn set_metadata(path: &Path, node: &Node) -> io::Result<()> {
    std::os::unix::fs::lchown(path, node.meta.uid, node.meta.gid)?;
    for attribute in &node.meta.extended_attributes {
        match xattr::set(
            path,
            &attribute.name,
            attribute.value.as_deref().unwrap_or_default(),
        ) {
            Err(error) if attribute.name == record::ATTRIBUTE && record::is_unwritable(&error) => {}
            outcome => outcome?,
        }
    }
    if !node.is_symlink() {
        fs::set_permissions(
            path,
            Permissions::from_mode(modes::from_go(node.meta.mode.unwrap_or_default())),
        )?;
    }
    let nanoseconds = node.meta.mtime.unwrap_or_default().as_nanosecond();
    let time = TimeSpec::new(
        nanoseconds.div_euclid(1_000_000_000) as _,
        nanoseconds.rem_euclid(1_000_000_000) as _,
    );
    Ok(utimensat(
        AT_FDCWD,
        path,
        &time,
        &time,
        UtimensatFlags::NoFollowSymlink,
    )?)
}
