//! The copies of volumes that no pod may use, in `.moves` beside the volumes. Their names hold all
//! state, so each step is one rename.
//!
//! - `incoming@AGENT@RANDOM` is the workspace of a receiver.
//! - `arrived@VOLUME@GENERATION` is a whole and durable copy. It may be the only one, so it stays
//!   until a later one is known.
//! - `left@VOLUME@GENERATION@UID@NODE` is the old copy of a volume that has moved to that node.
//!   When it is retired, an empty directory of this name stays, which is called `gone@…` meanwhile.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use keelson_files::Durable;
use keelson_volumes::retired::{Fate, Kind};

use super::protocol::IMAGE;
use crate::retired::Area;
use crate::sized::Pool;
use crate::untrusted::{if_found, remove_tree};

/// The subdirectory of a workspace that holds the numbered files.
pub(super) const FILES: &str = "files";

/// The attribute of an old copy whose successor has not been read back whole.
pub(crate) const UNCHECKED: &str = "user.keelson.unchecked";

/// A random ID of this process, which tells its workspaces from those that an earlier agent has
/// left.
static AGENT: LazyLock<String> = LazyLock::new(|| format!("{:016x}", rand::random::<u64>()));

/// Says where a volume has gone, and which copy there is the valid one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Departure {
    pub generation: u64,
    pub to: String,
}

#[derive(Clone)]
pub struct Transit {
    folder: PathBuf,
}

impl Transit {
    const DIRECTORY: &str = ".moves";

    /// Returns the transit area of `folder`, which is the parent of the volumes' directories.
    pub fn new(folder: &Path) -> Transit {
        Transit {
            folder: folder.to_owned(),
        }
    }

    /// Returns the transit area of the directory volumes, and that of the images if the node has a
    /// pool.
    pub fn all(pool: &Pool) -> io::Result<Vec<Transit>> {
        Ok([pool.folder.clone()]
            .into_iter()
            .chain(pool.root()?)
            .map(|folder| Transit { folder })
            .collect())
    }

    /// Adds up the lengths of the images that are being received.
    pub fn incoming_image_bytes(&self) -> io::Result<u64> {
        let image = |name: &String| {
            self.path(name)
                .join(FILES)
                .join(IMAGE.to_string())
                .metadata()
                .ok()
        };
        Ok(self
            .names()?
            .iter()
            .filter_map(image)
            .map(|image| image.len())
            .sum())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(Self::DIRECTORY).join(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let entries = if_found(std::fs::read_dir(self.folder.join(Self::DIRECTORY)))?
            .into_iter()
            .flatten();
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    /// Returns a new path for a receiver to work in.
    pub fn workspace(&self) -> PathBuf {
        self.path(&format!(
            "incoming@{}@{:016x}",
            *AGENT,
            rand::random::<u64>()
        ))
    }

    /// Keeps a tree that is synced already as a volume's copy of this generation.
    pub(super) fn deliver(&self, tree: &Path, name: &str, generation: u64) -> io::Result<()> {
        Durable.rename(tree, &self.path(&format!("arrived@{name}@{generation}")))
    }

    /// Makes the copy of this generation the volume's directory, if that is yet to be done. Fails
    /// if other data is in its place.
    pub fn activate(&self, name: &str, generation: u64) -> io::Result<()> {
        if_found(Durable.rename(
            &self.path(&format!("arrived@{name}@{generation}")),
            &self.folder.join(name),
        ))
        .map(drop)
    }

    /// Gives up the volume's directory for good. This commits a move.
    pub fn leave(
        &self,
        name: &str,
        uid: &str,
        Departure { generation, to }: &Departure,
    ) -> io::Result<()> {
        Durable.create_directory(&self.folder.join(Self::DIRECTORY), 0o700)?;
        Durable.rename(
            &self.folder.join(name),
            &self.path(&format!("left@{name}@{generation}@{uid}@{to}")),
        )
    }

    /// Records where a volume has gone whose directory is kept elsewhere. It has no effect until
    /// that directory has lost its name.
    pub(crate) fn note_departure(
        &self,
        name: &str,
        uid: &str,
        Departure { generation, to }: &Departure,
    ) -> io::Result<()> {
        Durable.create_directory(
            &self.path(&format!("left@{name}@{generation}@{uid}@{to}")),
            0o700,
        )
    }

    /// Lists the recorded departures, each with the name and the UID of its PersistentVolume.
    pub(crate) fn departures(&self) -> io::Result<Vec<(String, String, Departure)>> {
        let parse = |entry: &String| match entry.split('@').collect::<Vec<_>>()[..] {
            ["left" | "gone", volume, generation, uid, to] => Some((
                volume.into(),
                uid.into(),
                Departure {
                    generation: generation.parse().ok()?,
                    to: to.into(),
                },
            )),
            _ => None,
        };
        Ok(self.names()?.iter().filter_map(parse).collect())
    }

    /// Returns where the PersistentVolume with this UID has gone since it had the generation
    /// `known`, unless it has a directory here.
    pub fn departure(&self, name: &str, uid: &str, known: u64) -> io::Result<Option<Departure>> {
        if self.folder.join(name).try_exists()? {
            return Ok(None);
        }
        let own = self
            .departures()?
            .into_iter()
            .filter(|(volume, owner, _)| volume == name && owner == uid);
        let found = own
            .map(|(.., departure)| departure)
            .max()
            .filter(|departure| departure.generation > known);
        // Sync the rename again: an agent may have died between the rename and its sync, and a
        // power cut would then bring the old copy back.
        if found.is_some() {
            keelson_files::sync(&self.folder.join(Self::DIRECTORY))?;
            keelson_files::sync(&self.folder)?;
        }
        Ok(found)
    }

    /// Retires the copies that are no longer needed. `generation_of` returns the generation of a
    /// volume that the cluster has on this node.
    pub fn sweep(&self, generation_of: impl Fn(&str) -> Option<u64>) -> io::Result<()> {
        for entry in self.names()? {
            let is_outdated = |name, generation: &str| {
                generation
                    .parse()
                    .is_ok_and(|own| generation_of(name) > Some(own))
            };
            match entry.split('@').collect::<Vec<_>>()[..] {
                ["incoming", agent, _] if agent != *AGENT => remove_tree(&self.path(&entry))?,
                ["arrived", name, generation] if is_outdated(name, generation) => {
                    Area::new(&self.folder).retire(
                        &self.path(&entry),
                        name,
                        Kind::Unfinished,
                        Fate::Released,
                    )?;
                }
                ["left", name, generation, ..] if is_outdated(name, generation) => {
                    self.retire_old_copy(&entry, name)?;
                    std::fs::remove_dir(self.path(&entry))?;
                }
                ["left", name, ..] if generation_of(name).is_none() => {
                    self.retire_old_copy(&entry, name)?
                }
                ["gone", ..] => {
                    let left = self.path(&entry.replacen("gone", "left", 1));
                    if !left.try_exists()? {
                        if_found(Durable.rename(&self.path(&entry), &left))?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Retires the data of a `left@…` entry. At each step, one directory still says where the
    /// volume has gone.
    fn retire_old_copy(&self, entry: &str, name: &str) -> io::Result<()> {
        let (left, gone) = (
            self.path(entry),
            self.path(&entry.replacen("left", "gone", 1)),
        );
        if std::fs::read_dir(&left)?.next().is_none() {
            return Ok(());
        }
        let fate = if matches!(xattr::get(&left, UNCHECKED), Ok(Some(_))) {
            Fate::Kept
        } else {
            Fate::Released
        };
        Durable.create_directory(&gone, 0o700)?;
        Area::new(&self.folder).retire(&left, name, Kind::Moved, fate)?;
        Durable.rename(&gone, &left)
    }
}
