//! Writes the files of a snapshot into a workspace.
//!
//! Entries are numbered in the order of the snapshot. From time to time the file system is synced
//! and the number is noted, so an interrupted restore goes on from there, and trusts nothing that
//! it wrote later.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keelson_files::Durable;
use keelson_volumes::copier::{Damage, TOP};
use rustic_core::repofile::{Node, NodeType};

use super::room::Room;
use crate::create::{create_special, set_metadata};
use crate::repository::{CHUNK_BYTES, Snapshot, ZEROS, describe_damage, is_damage};
use crate::untrusted::{Handle, MAX_DEPTH, TooDeep, remove_tree};

const CHECKPOINT: &str = "checkpoint";
const CHECKPOINT_INTERVAL: Duration = if cfg!(test) {
    Duration::ZERO
} else {
    Duration::from_secs(10)
};
/// The directory that has one more link to each file with hard links, because the file's first path
/// may be too long for link(2).
const LINKS: &str = "links";

pub struct Writer<'a> {
    snapshot: &'a Snapshot,
    workspace: &'a Path,
    /// The snapshot and the path that are restored. The checkpoint has this text before the entry's
    /// number.
    subject: String,
    /// The number of the next entry.
    next: u64,
    /// An earlier attempt has made the entries below this number durable.
    done: u64,
    last_checkpoint: Instant,
    hasher: RandomState,
    /// The entry number of a file's first name, by the file's inode and a hash of its content and
    /// metadata. The inode alone will not do, since it can be reused during a live copy.
    first_names: HashMap<(u64, u64), u64>,
    /// The path in the volume of the entry that is being written.
    path: PathBuf,
    /// The limit on disk usage, or `None` within an image, which may be filled to its end.
    room: Option<Room>,
    skips_damage: bool,
    damage: Damage,
}

impl<'a> Writer<'a> {
    pub fn resume(
        snapshot: &'a Snapshot,
        path: &str,
        workspace: &'a Path,
        room: Option<Room>,
        skips_damage: bool,
    ) -> io::Result<Writer<'a>> {
        let subject = format!("{} {path} ", snapshot.id);
        let noted = fs::read_to_string(workspace.join(CHECKPOINT))
            .ok()
            .filter(|_| workspace.join(TOP).exists());
        let done = noted
            .and_then(|noted| noted.strip_prefix(&subject)?.parse().ok())
            .unwrap_or(0);
        if done == 0 {
            Durable.remove(&workspace.join(CHECKPOINT))?;
        }
        Durable.create_directory(&workspace.join(LINKS), 0o700)?;
        let (hasher, first_names, damage) = Default::default();
        Ok(Writer {
            snapshot,
            workspace,
            subject,
            next: 0,
            done,
            last_checkpoint: Instant::now(),
            hasher,
            first_names,
            path: path.into(),
            room,
            skips_damage,
            damage,
        })
    }

    /// Writes the requested path of the snapshot as [`TOP`] in the workspace, and syncs it. Returns
    /// what was left out.
    pub fn write_all(mut self) -> io::Result<Damage> {
        let top = self.snapshot.find(&self.path.to_string_lossy())?;
        self.write(&Handle::open(self.workspace)?, TOP.as_ref(), &top, 0)
            .map_err(|error| {
                let has_others = is_damage(&error) && !self.skips_damage;
                let advice = if has_others {
                    "; --allow-partial restores the files that are whole"
                } else {
                    ""
                };
                io::Error::new(
                    error.kind(),
                    format!(
                        "cannot restore /{:.300}: {error}{advice}",
                        self.path.to_string_lossy()
                    ),
                )
            })?;
        self.checkpoint()?;
        Durable
            .remove(&self.workspace.join(LINKS))
            .map(|()| self.damage)
    }

    /// Syncs the file system, and records the next entry's number. After a damaged entry it records
    /// nothing, so that the next attempt reports that entry too.
    fn checkpoint(&mut self) -> io::Result<()> {
        keelson_files::sync_file_system(self.workspace)?;
        self.last_checkpoint = Instant::now();
        if self.damage.count > 0 {
            return Ok(());
        }
        Durable.write(
            &self.workspace.join(CHECKPOINT),
            format!("{}{}", self.subject, self.next).as_bytes(),
            0o600,
        )
    }

    /// Writes an entry of a directory, or leaves it out if it is damaged and that is allowed.
    fn write_entry(&mut self, directory: &Handle, node: &Node, depth: usize) -> io::Result<()> {
        self.path.push(node.name());
        match self.write(directory, &node.name(), node, depth) {
            Err(error) if self.skips_damage && is_damage(&error) => {
                if self.next <= self.done {
                    // An earlier attempt could still read this directory, and has counted its
                    // entries.
                    Durable.remove(&self.workspace.join(CHECKPOINT))?;
                    self.done = 0;
                }
                self.damage.note(describe_damage(&self.path, &error));
                remove_tree(&directory.path().join(node.name()))?;
            }
            written => written?,
        }
        self.path.pop();
        Ok(())
    }

    fn write(
        &mut self,
        parent: &Handle,
        name: &OsStr,
        node: &Node,
        depth: usize,
    ) -> io::Result<()> {
        let (number, path) = (self.next, parent.path().join(name));
        self.next += 1;
        let first_name = (node.meta.links > 1 && !node.is_dir()).then(|| {
            let rest =
                self.hasher
                    .hash_one((&node.content, node.node_type.to_string(), node.meta.mtime));
            *self
                .first_names
                .entry((node.meta.inode, rest))
                .or_insert(number)
        });
        if number >= self.done {
            remove_tree(&path)?;
            match first_name.map(|first| {
                (
                    first == number,
                    self.workspace.join(LINKS).join(first.to_string()),
                )
            }) {
                None => self.create(&path, node)?,
                Some((is_first, shared)) => {
                    // A damaged file fails under each of its names.
                    if is_first || shared.symlink_metadata().is_err() {
                        remove_tree(&shared)?;
                        self.create(&shared, node)
                            .or_else(|error| remove_tree(&shared).and(Err(error)))?;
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
            // An earlier attempt may have set the default ACL, and new entries would inherit it.
            let _ = xattr::remove(&path, "system.posix_acl_default");
            let directory = parent.child(name)?;
            for entry in self.snapshot.entries(node)? {
                self.write_entry(&directory, &entry, depth + 1)?;
            }
            set_metadata(&path, node)?;
        }
        Ok(())
    }

    fn create(&self, path: &Path, node: &Node) -> io::Result<()> {
        match node.node_type {
            NodeType::Dir => return fs::create_dir(path),
            NodeType::File => {
                let (file, mut length) = (File::create_new(path)?, 0);
                for id in node.content.iter().flatten() {
                    self.room
                        .as_ref()
                        .map_or(Ok(()), |room| room.require(&file))?;
                    length += write_blob(&file, length, &self.snapshot.data(*id)?)?;
                }
                file.set_len(length)?;
            }
            _ => create_special(path, node)?,
        }
        set_metadata(path, node)
    }
}

/// Writes the image of a block volume, which is all zeros at first. Returns the ranges that were
/// left out.
pub fn write_device(
    snapshot: &Snapshot,
    image: &File,
    node: &Node,
    skips_damage: bool,
) -> io::Result<Damage> {
    let (mut offset, mut damage) = (0, Damage::default());
    for id in node.content.iter().flatten() {
        offset += match snapshot.data(*id) {
            Err(error) if skips_damage && is_damage(&error) => {
                damage.note(format!(
                    "the {CHUNK_BYTES} bytes at {offset}, which are zeros now: {error}"
                ));
                CHUNK_BYTES
            }
            content => write_blob(image, offset, &content?)?,
        };
    }
    Ok(damage)
}

/// Writes all of a blob but its zeros, and returns its length.
fn write_blob(file: &File, offset: u64, content: &[u8]) -> io::Result<u64> {
    let are_holes = Vec::from_iter(content.chunks(ZEROS.len()).map(|block| block == ZEROS));
    let mut start = 0;
    for run in are_holes.chunk_by(PartialEq::eq) {
        let end = content.len().min(start + run.len() * ZEROS.len());
        if !run[0] {
            file.write_all_at(&content[start..end], offset + start as u64)?;
        }
        start = end;
    }
    Ok(content.len() as u64)
}
