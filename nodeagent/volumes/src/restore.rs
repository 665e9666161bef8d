//! Restores a snapshot beside its place, where no pod reaches it, and gives it its name once all of it is on the disk.
//!
//! Entries are numbered in the order of the snapshot. From time to time the file system is synced and the number is noted, so an
//! interrupted restore goes on from there, and trusts nothing that it wrote later.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keelson_copier::{TOP, UNFINISHED};
use keelson_files::Durable;
use keelson_objects::storage::sized::{Mode, Shape};
use rustic_core::repofile::{Node, NodeType};

use crate::create::{create_special, set_metadata};
use crate::kernel::Disk;
use crate::repository::{Snapshot, plain_name};
use crate::sized::{Images, Slot};
use crate::untrusted::{Handle, MAX_DEPTH, TooDeep, if_found, remove_tree};

const CHECKPOINT: &str = "checkpoint";
const CHECKPOINT_INTERVAL: Duration = if cfg!(test) { Duration::ZERO } else { Duration::from_secs(10) };
/// This directory has a further name of each file with hard links, since the first one may be too long for a path.
const LINKS: &str = "links";
/// A block of zeros becomes a hole.
const ZEROS: [u8; 4096] = [0; 4096];

/// Returns false, and opens no snapshot, if the folder has that name already.
pub fn restore(open: impl FnOnce() -> io::Result<Snapshot>, path: &str, folder: &Path, name: &str) -> io::Result<bool> {
    let (target, workspace) = (folder.join(plain_name(name.as_ref())?), folder.join(UNFINISHED).join(name));
    for directory in [folder, &folder.join(UNFINISHED), &workspace] {
        Durable.create_directory(directory, 0o700)?;
    }
    // The copier of an interrupted restore may still be ending.
    let alone = File::open(&workspace)?;
    alone.lock()?;
    let is_missing = if_found(target.symlink_metadata())?.is_none();
    if is_missing {
        let snapshot = open()?;
        let mut writer = Writer::resume(&snapshot, format!("{} {path} ", snapshot.id), &workspace)?;
        writer.write_all(path)?;
        Durable.rename(&workspace.join(TOP), &target)?;
    }
    remove_tree(&workspace).map(|()| is_missing)
}

/// Restores a snapshot as a volume of the class `sized`. An interrupted restore starts over. Returns false if the volume exists.
pub fn restore_image(
    open: impl FnOnce() -> io::Result<Snapshot>,
    images: &Images,
    name: &str,
    shape: Shape,
) -> io::Result<bool> {
    if images.has_volume(name)? {
        return Ok(false);
    }
    let (snapshot, slot) = (open()?, Slot::Volume(name.to_owned()));
    if shape.mode == Mode::Block {
        let nodes = snapshot.entries(&snapshot.find("")?)?;
        let [node] = &nodes[..] else { return Err(io::Error::other("the backup is not of a block volume")) };
        let draft = images.pool.allocate(Mode::Block.image_bytes(shape.capacity.max(node.meta.size)))?;
        write_content(&snapshot, &draft, node, false)?;
        return images.publish(&draft, &slot, Mode::Block).map(|()| true);
    }
    let fill =
        |root: &Path| Writer { is_disk_shared: false, ..Writer::resume(&snapshot, String::new(), root)? }.write_all("");
    // The files of a volume that was full need a little more when they are written in another order.
    images.build(&slot, shape.capacity + shape.capacity / 64, fill).map(|()| true)
}

struct Writer<'a> {
    snapshot: &'a Snapshot,
    workspace: &'a Path,
    /// What is restored, as the checkpoint says it before the number.
    subject: String,
    /// The number of the next entry.
    next: u64,
    /// An earlier attempt has made the entries below this number durable.
    done: u64,
    last_checkpoint: Instant,
    hasher: RandomState,
    /// The number of a file's first name, by its inode and a hash of the rest. An inode can be used again during a live copy.
    first_names: HashMap<(u64, u64), u64>,
    /// The entry that is being written.
    path: PathBuf,
    /// False within an image, which may be filled to its end.
    is_disk_shared: bool,
}

impl<'a> Writer<'a> {
    fn resume(snapshot: &'a Snapshot, subject: String, workspace: &'a Path) -> io::Result<Writer<'a>> {
        let noted = fs::read_to_string(workspace.join(CHECKPOINT)).ok().filter(|_| workspace.join(TOP).exists());
        let done = noted.and_then(|noted| noted.strip_prefix(&subject)?.parse().ok()).unwrap_or(0);
        if done == 0 {
            Durable.remove(&workspace.join(CHECKPOINT))?;
        }
        Durable.create_directory(&workspace.join(LINKS), 0o700)?;
        let (hasher, first_names, path) = Default::default();
        Ok(Writer {
            snapshot,
            workspace,
            subject,
            next: 0,
            done,
            last_checkpoint: Instant::now(),
            hasher,
            first_names,
            path,
            is_disk_shared: true,
        })
    }

    /// Writes `path` of the snapshot as [`TOP`] in the workspace, and syncs it.
    fn write_all(&mut self, path: &str) -> io::Result<()> {
        let written = self.write(&Handle::open(self.workspace)?, TOP.as_ref(), &self.snapshot.find(path)?, 0);
        written.map_err(|error| {
            io::Error::other(format!("cannot restore {:.300}: {error}", self.path.to_string_lossy()))
        })?;
        self.checkpoint()?;
        Durable.remove(&self.workspace.join(LINKS))
    }

    fn checkpoint(&mut self) -> io::Result<()> {
        keelson_files::sync_file_system(self.workspace)?;
        self.last_checkpoint = Instant::now();
        Durable.write(&self.workspace.join(CHECKPOINT), format!("{}{}", self.subject, self.next).as_bytes(), 0o600)
    }

    fn write(&mut self, parent: &Handle, name: &OsStr, node: &Node, depth: usize) -> io::Result<()> {
        let (number, path) = (self.next, parent.path().join(name));
        self.next += 1;
        self.path.push(node.name());
        let first_name = (node.meta.links > 1 && !node.is_dir()).then(|| {
            let rest = self.hasher.hash_one((&node.content, node.node_type.to_string(), node.meta.mtime));
            *self.first_names.entry((node.meta.inode, rest)).or_insert(number)
        });
        if number >= self.done {
            remove_tree(&path)?;
            match first_name.map(|first| (first == number, self.workspace.join(LINKS).join(first.to_string()))) {
                None => self.create(&path, node)?,
                Some((is_first, shared)) => {
                    if is_first {
                        remove_tree(&shared)?;
                        self.create(&shared, node)?;
                    }
                    fs::hard_link(&shared, &path)?;
                }
            }
            if self.last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
                self.checkpoint()?;
            }
        }
        if node.is_dir() {
            if depth > MAX_DEPTH {
                return Err(io::Error::other(TooDeep));
            }
            // An earlier attempt may have set it, and new entries would inherit it.
            let _ = xattr::remove(&path, "system.posix_acl_default");
            let directory = parent.child(name)?;
            for entry in self.snapshot.entries(node)? {
                self.write(&directory, &entry.name(), &entry, depth + 1)?;
            }
            set_metadata(&path, node)?;
        }
        self.path.pop();
        Ok(())
    }

    fn create(&self, path: &Path, node: &Node) -> io::Result<()> {
        match node.node_type {
            NodeType::Dir => return fs::create_dir(path),
            NodeType::File => {
                let file = File::create_new(path)?;
                file.set_len(write_content(self.snapshot, &file, node, self.is_disk_shared)?)?;
            }
            _ => create_special(path, node)?,
        }
        set_metadata(path, node)
    }
}

/// Writes all of a file but its zeros, and returns its length.
fn write_content(snapshot: &Snapshot, file: &File, node: &Node, is_disk_shared: bool) -> io::Result<u64> {
    let mut length = 0;
    for id in node.content.iter().flatten() {
        if is_disk_shared && Disk::of(file)?.usable() == 0 {
            return Err(io::Error::other("the disk is nearly full"));
        }
        let content = snapshot.data(*id)?;
        let are_holes = Vec::from_iter(content.chunks(ZEROS.len()).map(|block| block == ZEROS));
        let mut start = 0;
        for run in are_holes.chunk_by(PartialEq::eq) {
            let end = content.len().min(start + run.len() * ZEROS.len());
            if !run[0] {
                file.write_all_at(&content[start..end], length + start as u64)?;
            }
            start = end;
        }
        length += content.len() as u64;
    }
    Ok(length)
}
