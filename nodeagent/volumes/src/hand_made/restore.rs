//! Restores a snapshot at the path of a hand-made volume, if that is missing or empty.
//!
//! The files are written into a workspace beside the path, and appear by one rename. A mount point
//! cannot be replaced, so its workspace is inside it, and the entries are moved up when all are on
//! the disk. The workspace is gone afterwards.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use keelson_files::Durable;
use keelson_volumes::copier::{Fill, Occupancy, PathInspection, Restored, Size, TOP};

use super::{Location, awaited};
use crate::create::set_metadata;
use crate::kernel::Disk;
use crate::repository::Snapshot;
use crate::restore::{Room, Writer};
use crate::sized::Pool;
use crate::untrusted::{Handle, if_found, remove_tree};

/// The name of the workspace in a mount point. Beside another directory, the name of that directory
/// follows.
const WORKSPACE: &str = ".keelson-restoring";
/// The name that the restored tree gets in a mount point's workspace when it is complete, and its
/// entries are being moved.
const COMPLETE: &str = "complete";
const LOST_AND_FOUND: &str = "lost+found";

fn occupancy(location: &Location) -> io::Result<Occupancy> {
    let Some(directory) = location.directory.as_ref().map(Handle::path) else {
        return Ok(Occupancy::Missing);
    };
    let in_workspace =
        |name| is_mount_point(location) && directory.join(WORKSPACE).join(name).exists();
    if in_workspace(COMPLETE) {
        return Ok(Occupancy::Unfinished);
    }
    for entry in fs::read_dir(&directory)? {
        let entry = entry?;
        let is_blank = entry.file_name() == LOST_AND_FOUND && is_empty_directory(&entry.path());
        if !is_blank && entry.file_name() != WORKSPACE {
            return Ok(Occupancy::Occupied);
        }
    }
    Ok(if in_workspace(TOP) {
        Occupancy::Unfinished
    } else {
        Occupancy::Empty
    })
}

fn is_empty_directory(path: &Path) -> bool {
    !path.is_symlink() && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

fn is_mount_point(location: &Location) -> bool {
    let name = location.path.file_name().unwrap_or_default();
    location.directory.is_some() && matches!(location.above.child_in_same_mount(name), Ok(None))
}

fn workspace_name(location: &Location) -> OsString {
    let mut name = OsString::from(WORKSPACE);
    if !is_mount_point(location) {
        name.extend(["-".as_ref(), location.path.file_name().unwrap_or_default()]);
    }
    name
}

/// Returns the limit on the use of the node's own disk, or `None` if the location is on another
/// disk.
fn limit(pool: &Pool, location: &Location) -> io::Result<Option<Room>> {
    let device = location
        .directory
        .as_ref()
        .unwrap_or(&location.above)
        .metadata()
        .dev();
    Ok((device == pool.nearest_directory().metadata()?.dev())
        .then(|| Room::new(pool, Fill::BelowErasure)))
}

pub fn inspect(pool: &Pool, path: &str) -> io::Result<PathInspection> {
    let location = Location::find(path, &pool.folder)?;
    let (occupancy, nearest) = (
        occupancy(&location)?,
        location.directory.as_ref().unwrap_or(&location.above),
    );
    let disk = File::open(nearest.path())?;
    let room = match limit(pool, &location)? {
        Some(limit) => limit.left(&disk)?,
        None => Size {
            bytes: Disk::of(&disk)?.free,
            inodes: u64::MAX,
        },
    };
    let is_begun = occupancy == Occupancy::Unfinished
        || location
            .above
            .path()
            .join(workspace_name(&location))
            .exists();
    Ok(PathInspection {
        occupancy,
        lineage: location.lineage(),
        room: (!is_begun).then_some(room),
    })
}

/// Restores the snapshot for the PersistentVolume with this UID. It opens no snapshot if the path
/// has data.
pub fn restore(
    pool: &Pool,
    open: impl FnOnce() -> io::Result<Snapshot>,
    path: &str,
    uid: &str,
    skips_damage: bool,
) -> io::Result<Restored> {
    let mut location = Location::find(path, &pool.folder)?;
    if occupancy(&location)? == Occupancy::Occupied {
        return awaited::end(&pool.folder, uid).map(|()| Restored::default());
    }
    if location.path.starts_with(
        pool.folder
            .canonicalize()
            .unwrap_or_else(|_| pool.folder.clone()),
    ) {
        return Err(io::Error::other(format!(
            "the path {path:.300} is among the node's provisioned volumes"
        )));
    }
    let snapshot = open()?;
    awaited::begin(&pool.folder, uid)?;
    if let Some(parent) = location.path.parent().filter(|parent| !parent.exists()) {
        Durable.create_directory(parent, 0o755)?;
        location = Location::find(path, &pool.folder)?;
    }
    let mount_point = location
        .directory
        .as_ref()
        .filter(|_| is_mount_point(&location));
    let (parent, name) = (
        mount_point.unwrap_or(&location.above),
        workspace_name(&location),
    );
    let workspace = open_workspace(parent, &name)?;
    // The copier of an interrupted restore may still be ending.
    let alone = File::open(workspace.path())?;
    alone.lock()?;
    let remove_workspace = || remove_tree(&parent.path().join(&name));

    let mut restored = Restored {
        is_new: true,
        ..Restored::default()
    };
    let (tree, complete) = (workspace.path().join(TOP), workspace.path().join(COMPLETE));
    if !complete.exists() {
        let written = Writer::resume(
            &snapshot,
            "",
            &workspace.path(),
            limit(pool, &location)?,
            skips_damage,
        )?
        .write_all();
        restored.damage = match written {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return remove_workspace().and(Err(error));
            }
            written => written?,
        };
        if occupancy(&Location::find(path, &pool.folder)?)? == Occupancy::Occupied {
            remove_workspace()?;
            return Err(io::Error::other(format!(
                "something has written to {path:.300} during the restore"
            )));
        }
    }
    if let Some(directory) = mount_point {
        if_found(Durable.rename(&tree, &complete))?;
        move_entries(&complete, &directory.path())?;
        // The last step of the path makes the calls follow the handle's symlink in /proc.
        set_metadata(&directory.path().join("."), &snapshot.find("")?)?;
    } else {
        let target = location
            .above
            .path()
            .join(location.path.file_name().unwrap_or_default());
        if let Some(directory) = &location.directory {
            if_found(fs::remove_dir(directory.path().join(LOST_AND_FOUND)))?;
        }
        // The kernel replaces only an empty directory.
        Durable.rename(&tree, &target)?;
    }
    remove_workspace()?;
    keelson_files::sync(&parent.path())?;
    awaited::end(&pool.folder, uid).map(|()| restored)
}

/// Creates the workspace unless it exists. Others may be able to write to its parent, so it has to
/// be root's own directory.
fn open_workspace(parent: &Handle, name: &OsString) -> io::Result<Handle> {
    Durable.create_directory(&parent.path().join(name), 0o700)?;
    let workspace = parent.child(name)?;
    let found = workspace.metadata();
    if !found.is_dir() || found.uid() != 0 || found.mode() & 0o077 != 0 {
        return Err(io::Error::other(format!(
            "{} is in the way of the restore: delete it",
            name.display()
        )));
    }
    // The restored files would inherit the parent's default ACL.
    let _ = xattr::remove(workspace.path().join("."), "system.posix_acl_default");
    Ok(workspace)
}

/// Moves all entries into another directory, and replaces nothing but an empty `lost+found`.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name != LOST_AND_FOUND && to.join(&name).symlink_metadata().is_ok() {
            return Err(io::Error::other(format!(
                "something has created {} during the restore",
                name.display()
            )));
        }
        Durable.rename(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}
