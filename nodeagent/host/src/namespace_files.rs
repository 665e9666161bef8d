//! Files that a Linux namespace is bind-mounted on, so that it outlives its processes
//! (namespaces(7)).

use std::path::Path;
use std::{fs, io};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

use crate::untrusted::if_found;

/// Creates the file and its directory, and mounts the namespace on it.
pub fn bind(namespace: &Path, file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    keelson_files::overwrite(file, "")?;
    Ok(mount(
        Some(namespace),
        file,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?)
}

pub fn is_bound(file: &Path) -> bool {
    statfs(file).is_ok_and(|status| status.filesystem_type() == NSFS_MAGIC)
}

/// Unmounts whatever has piled up on the file, and removes it. A missing file is no error.
pub fn remove(file: &Path) -> io::Result<()> {
    while umount2(file, MntFlags::MNT_DETACH).is_ok() {}
    if_found(fs::remove_file(file)).map(drop)
}
