//! Keeps the [retired copies](keelson_volumes::retired) of a node, and is the only code that frees
//! them. All functions here block.
//!
//! A copy is retired by a rename or a reflink into `.retired`, which lies beside the directory
//! volumes, and in the pool. Its name there holds all state, so each step is one rename, and takes
//! no room.

mod area;
pub(crate) mod owner;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

pub(crate) use area::{Area, Entry, new_copy};
use bytesize::ByteSize;
use keelson_files::Durable;
use keelson_volumes::retired::{Fate, Kind, Retired};
use xattr::FileExt as _;

use crate::{extents, image_files, record};

/// The directories in which release 0.7.0 kept displaced copies, and the directories of converted
/// volumes.
const SET_ASIDE: &str = ".set-aside";
const TRASH: &str = ".sized/trash";
/// The prefix of the attributes that an image and its directory get, such as their generation and
/// their version.
const ATTRIBUTES: &[u8] = b"user.keelson.";

/// The retired copies of a node. A pool in a file gives the room of those that are freed back to
/// its disk when it is trimmed.
pub struct Retirement {
    folder: PathBuf,
    pool_root: Option<PathBuf>,
}

impl Retirement {
    /// Takes the node's folder of volumes, and the root of its pool.
    pub(crate) fn new(folder: PathBuf, pool_root: Option<PathBuf>) -> Retirement {
        Retirement { folder, pool_root }
    }

    pub(crate) fn areas(&self) -> impl Iterator<Item = Area> {
        std::iter::once(&self.folder)
            .chain(&self.pool_root)
            .map(|parent| Area::new(parent))
    }

    /// Returns all copies, the oldest first.
    pub(crate) fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = self
            .areas()
            .map(|area| area.entries())
            .collect::<io::Result<Vec<_>>>()?
            .concat();
        entries.sort_by_key(|entry| entry.copy.since);
        Ok(entries)
    }

    fn find(&self, id: &str) -> io::Result<Entry> {
        let found = self
            .entries()?
            .into_iter()
            .find(|entry| entry.copy.id == id);
        found.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("the node has no retired copy {id}"),
            )
        })
    }

    /// Lists the copies, the oldest first.
    pub fn list(&self) -> io::Result<Vec<Retired>> {
        Ok(self
            .entries()?
            .into_iter()
            .map(|entry| entry.copy)
            .collect())
    }

    /// Frees the released copies whose day is over at `now`, except those for which `is_new` holds.
    /// Also finishes what a crash has interrupted, and measures new directories. Returns the copies
    /// that it has freed.
    pub fn tend(&self, now: i64, is_new: impl Fn(&Retired) -> bool) -> io::Result<Vec<Retired>> {
        let (mut freed, mut outcome) = (Vec::new(), Ok(()));
        for entry in self.entries()? {
            if entry.copy.freed_at().is_some_and(|time| time <= now) && !is_new(&entry.copy) {
                outcome = outcome.and(entry.free().map(|()| freed.push(entry.copy)));
            } else if entry.copy.bytes.is_none() {
                entry.measure();
            }
        }
        self.areas()
            .try_for_each(|area| area.finish_freeing())
            .and(outcome)
            .map(|()| freed)
    }

    /// Frees the oldest copy that would go anyway, and returns it.
    pub fn give_way(&self) -> io::Result<Option<Retired>> {
        let Some(oldest) = self
            .entries()?
            .into_iter()
            .find(|entry| entry.copy.gives_way())
        else {
            return Ok(None);
        };
        oldest.free().map(|()| Some(oldest.copy))
    }

    /// Like [`Retirement::give_way`], but frees nothing if even all such copies would not make up
    /// for `shortage` bytes. Returns true if it has freed one.
    pub(crate) fn give_way_to(&self, shortage: u64) -> io::Result<bool> {
        let most_bytes = |copy: &Retired| {
            copy.shape
                .map(|shape| shape.image_bytes())
                .or(copy.bytes)
                .unwrap_or(u64::MAX)
        };
        let attainable = self
            .list()?
            .iter()
            .filter(|it| it.gives_way())
            .map(most_bytes)
            .fold(0, u64::saturating_add);
        Ok(shortage <= attainable && self.give_way()?.is_some())
    }

    /// Returns how many bytes at least the copies that give way would free.
    pub(crate) fn reclaimable_bytes(&self) -> io::Result<u64> {
        let mut bytes = 0;
        for entry in self
            .entries()?
            .into_iter()
            .filter(|entry| entry.copy.gives_way())
        {
            bytes += match entry.image()? {
                // The last checked state shares its blocks only with its standby, which is promised
                // as much room for that.
                Some((image, _)) if entry.copy.fate == Fate::Released => {
                    extents::unshared_bytes(&image)?
                }
                _ => entry.copy.bytes.unwrap_or(0),
            };
        }
        Ok(bytes)
    }

    /// Returns the end of a message about a lack of room, which names what only a person may free.
    pub(crate) fn advice(&self) -> String {
        let kept = Vec::from_iter(
            self.list()
                .unwrap_or_default()
                .into_iter()
                .filter(|copy| !copy.gives_way()),
        );
        if kept.is_empty() {
            return String::new();
        }
        let bytes = ByteSize(kept.iter().filter_map(|copy| copy.bytes).sum());
        format!(
            ". Retired copies have {bytes}: `keelson volumes` lists them, and `keelson volume erase` frees one"
        )
    }

    /// Erases a copy at once, because a person has said so.
    pub fn erase(&self, id: &str) -> io::Result<()> {
        self.find(id)?.free()
    }

    /// Frees what would go anyway of a volume that is erased.
    pub(crate) fn give_way_all(&self, volume: &str) -> io::Result<()> {
        let entries = self.entries()?;
        entries
            .iter()
            .filter(|entry| entry.is_of(volume) && entry.copy.gives_way())
            .try_for_each(Entry::free)
    }

    /// Withdraws a copy's release.
    pub fn keep(&self, id: &str) -> io::Result<()> {
        self.find(id)?.set_fate(Fate::Kept)
    }

    /// Releases the checked states of a volume's standby, whose place a later copy has taken.
    pub(crate) fn release_checked(&self, volume: &str, except: Option<&str>) -> io::Result<()> {
        let is_earlier = |entry: &&Entry| {
            entry.is_of(volume)
                && entry.copy.kind == Kind::CheckedStandby
                && Some(entry.copy.id.as_str()) != except
        };
        self.entries()?
            .iter()
            .filter(is_earlier)
            .try_for_each(|entry| entry.set_fate(Fate::Released))
    }

    /// Makes a copy the data of a new volume, which the node must not have yet.
    pub fn recover(&self, id: &str, name: &str) -> io::Result<()> {
        let entry = self.find(id)?;
        let target = entry
            .area
            .parent()
            .join(crate::repository::plain_name(name.as_ref())?);
        if target.try_exists()? {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("the node has the volume {name} already"),
            ));
        }
        // The new volume has a history of its own, and must not pass for a later state of the old
        // one.
        if let Some((image, _)) = entry.image()? {
            for file in [&image, &std::fs::File::open(&entry.path)?] {
                let names = Vec::from_iter(
                    file.list_xattr()?
                        .filter(|name| name.as_encoded_bytes().starts_with(ATTRIBUTES)),
                );
                names.iter().try_for_each(|name| file.remove_xattr(name))?;
                image_files::sync(file)?;
            }
        }
        // Not each copy has these attributes.
        let _ =
            [area::BYTES, record::PERIOD].map(|attribute| xattr::remove(&entry.path, attribute));
        record::begin(&entry.path)?;
        Durable.rename(&entry.path, &target)
    }

    /// Retires the copies that release 0.7.0 has left in other places.
    pub fn adopt_leftovers(&self) -> io::Result<()> {
        let displaced = self.areas().map(|area| {
            (
                area.parent().join(SET_ASIDE),
                area,
                Kind::Displaced,
                Fate::Kept,
            )
        });
        let converted = (
            self.folder.join(TRASH),
            Area::new(&self.folder),
            Kind::Converted,
            Fate::Released,
        );
        for (directory, area, kind, fate) in displaced.chain([converted]) {
            for name in image_files::names_in(&directory)? {
                // A displaced copy is called `VOLUME.TIME.MILLISECONDSZ`.
                let volume = if kind == Kind::Displaced {
                    name.rsplitn(3, '.').last()
                } else {
                    None
                };
                area.retire(&directory.join(&name), volume.unwrap_or(&name), kind, fate)?;
            }
            // The directory is usually missing, and stays if a person has put hidden files into it.
            let _ = std::fs::remove_dir(&directory);
        }
        Ok(())
    }
}
