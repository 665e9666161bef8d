//! The directory `.retired` of one file system. Each entry is a volume's directory, or one that has
//! an image.
//!
//! - `ID@TIME@KIND@FATE@VOLUME` is a retired copy.
//! - `freeing@ID` is one that is being removed, and can no longer be recovered.
//!
//! Any other entry is left alone.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use keelson_files::Durable;
use keelson_volumes::copier::RETIRED;
use keelson_volumes::retired::{Fate, Kind, Retired};
use keelson_volumes::storage::sized;
use keelson_volumes::storage::sized::{Mode, Shape};
use serde_json::json;

use super::owner;
use crate::untrusted::{Handle, Mounts, if_found, remove_tree, walk};
use crate::{extents, image_files};

const FREEING: &str = "freeing@";
/// The attribute of a retired directory that has its size in bytes.
pub(super) const BYTES: &str = "trusted.keelson.bytes";
/// A file's name has at most 255 bytes.
const MAX_VOLUME_NAME: usize = 200;

#[derive(Clone)]
pub(crate) struct Area {
    parent: PathBuf,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub area: Area,
    pub path: PathBuf,
    pub copy: Retired,
}

pub(crate) fn new_copy(volume: &str, kind: Kind, fate: Fate) -> Retired {
    let (id, since) = (
        format!("{:010x}", rand::random::<u64>() >> 24),
        Timestamp::now().as_second(),
    );
    let volume = format!("{volume:.MAX_VOLUME_NAME$}");
    Retired {
        id,
        kind,
        fate,
        since,
        volume,
        owner: None,
        shape: None,
        bytes: None,
    }
}

/// Returns the largest shape whose image has at most this length.
fn shape_of(mode: Mode, length: u64) -> Shape {
    let fits = |mebibytes: &u64| mode.image_bytes(mebibytes << 20) <= length;
    Shape {
        mode,
        capacity: (0..=length >> 20).rev().find(fits).unwrap_or(0) << 20,
    }
}

fn parse(name: &str) -> Option<Retired> {
    let [id, since, kind, fate, volume] = name.splitn(5, '@').collect::<Vec<_>>()[..] else {
        return None;
    };
    let since = since.parse::<i64>().ok()?;
    serde_json::from_value(
        json!({"id": id, "since": since, "kind": kind, "fate": fate, "volume": volume}),
    )
    .ok()
}

impl Area {
    /// Returns the area of `parent`, which is the node's folder of volumes or the root of its pool.
    pub fn new(parent: &Path) -> Area {
        Area {
            parent: parent.to_owned(),
        }
    }

    pub fn parent(&self) -> &Path {
        &self.parent
    }

    fn has_images(&self) -> bool {
        self.parent
            .parent()
            .is_some_and(|above| above.ends_with(sized::DIRECTORY))
    }

    fn path_of(
        &self,
        Retired {
            id,
            since,
            kind,
            fate,
            volume,
            ..
        }: &Retired,
    ) -> PathBuf {
        let [kind, fate] =
            [json!(kind), json!(fate)].map(|word| word.as_str().unwrap_or_default().to_owned());
        self.parent
            .join(RETIRED)
            .join(format!("{id}@{since}@{kind}@{fate}@{volume}"))
    }

    /// Creates the area's directory. A disk that is full later can then still retire a copy.
    pub fn create(&self) -> io::Result<()> {
        Durable.create_directory(&self.parent.join(RETIRED), 0o700)
    }

    /// Retires a directory of this file system, which nothing may use. Returns the copy's ID, or
    /// `None` if there is no such directory.
    pub fn retire(
        &self,
        directory: &Path,
        volume: &str,
        kind: Kind,
        fate: Fate,
    ) -> io::Result<Option<String>> {
        self.retire_as(directory, new_copy(volume, kind, fate))
    }

    pub fn retire_as(&self, directory: &Path, copy: Retired) -> io::Result<Option<String>> {
        if if_found(directory.symlink_metadata())?.is_none() {
            return Ok(None);
        }
        let path = self.path_of(&copy);
        self.create()?;
        if if_found(Durable.rename(directory, &path))?.is_none() {
            return Ok(None);
        }
        if let Some((image, _)) = if self.has_images() {
            image_files::image_in(&path)?
        } else {
            None
        } {
            extents::drop_preallocation(&image)?;
        }
        Ok(Some(copy.id))
    }

    /// Retires a reflink of the image in a directory, which is about to be overwritten. Returns the
    /// copy's ID.
    pub fn retire_reflink(
        &self,
        directory: &Path,
        volume: &str,
        kind: Kind,
        fate: Fate,
    ) -> io::Result<String> {
        let (image, mode) = image_files::image_in(directory)?.ok_or(io::ErrorKind::NotFound)?;
        let reflink = image_files::draft(&self.parent)?;
        extents::share(&image, &reflink, 0..image.metadata()?.len())?;
        self.retire_draft(&reflink, mode, directory, volume, kind, fate)
    }

    /// Retires an image that has no name yet, with the owner of a directory. Returns the copy's ID.
    pub fn retire_draft(
        &self,
        draft: &File,
        mode: Mode,
        directory: &Path,
        volume: &str,
        kind: Kind,
        fate: Fate,
    ) -> io::Result<String> {
        let copy = new_copy(volume, kind, fate);
        let path = self.path_of(&copy);
        self.create()?;
        Durable.create_directory(&path, 0o700)?;
        owner::read(directory).inspect(|owner| owner::write(&path, owner));
        image_files::link(draft, &path.join(image_files::file_name(mode))).map(|()| copy.id)
    }

    pub(super) fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for name in image_files::names_in(&self.parent.join(RETIRED))? {
            let Some(copy) = parse(&name) else { continue };
            entries.extend(self.describe(self.parent.join(RETIRED).join(name), copy)?);
        }
        Ok(entries)
    }

    /// Adds to a copy what its directory on this file system says. Returns `None` if that lacks its
    /// image.
    pub fn describe(&self, path: PathBuf, mut copy: Retired) -> io::Result<Option<Entry>> {
        copy.owner = owner::read(&path);
        if self.has_images() {
            // A reflink's directory is created before its image is linked.
            let Some((image, mode)) = image_files::image_in(&path)? else {
                return Ok(None);
            };
            let file = image.metadata()?;
            (copy.shape, copy.bytes) =
                (Some(shape_of(mode, file.len())), Some(file.blocks() * 512));
        } else {
            copy.bytes = xattr::get(&path, BYTES)
                .ok()
                .flatten()
                .and_then(|it| serde_json::from_slice(&it).ok());
        }
        Ok(Some(Entry {
            area: self.clone(),
            path,
            copy,
        }))
    }

    /// Removes the copies whose removal was interrupted.
    pub(super) fn finish_freeing(&self) -> io::Result<()> {
        let names = image_files::names_in(&self.parent.join(RETIRED))?;
        let mut unfinished = names.iter().filter(|name| name.starts_with(FREEING));
        unfinished.try_for_each(|name| self.remove(&self.parent.join(RETIRED).join(name)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let image = if self.has_images() {
            image_files::image_in(path)?
        } else {
            None
        };
        // Another thread or process may be removing it too.
        if_found(remove_tree(path))?;
        // Truncate the image, because XFS would free its blocks only some time after the last
        // close.
        image.map_or(Ok(()), |(image, _)| image.set_len(0))
    }
}

impl Entry {
    pub fn is_of(&self, volume: &str) -> bool {
        self.copy.volume == format!("{volume:.MAX_VOLUME_NAME$}")
    }

    pub fn image(&self) -> io::Result<Option<(File, Mode)>> {
        if self.area.has_images() {
            image_files::image_in(&self.path)
        } else {
            Ok(None)
        }
    }

    pub(super) fn set_fate(&self, fate: Fate) -> io::Result<()> {
        if_found(Durable.rename(
            &self.path,
            &self.area.path_of(&Retired {
                fate,
                ..self.copy.clone()
            }),
        ))
        .map(drop)
    }

    /// Removes the copy, unless it has been recovered or has got another fate since it was listed.
    pub(super) fn free(&self) -> io::Result<()> {
        let doomed = self
            .path
            .with_file_name(format!("{FREEING}{}", self.copy.id));
        if_found(Durable.rename(&self.path, &doomed))?
            .map_or(Ok(()), |()| self.area.remove(&doomed))
    }

    /// Notes the size of a directory. Without that it only counts as large, so errors are ignored.
    pub fn measure(&self) {
        let mut bytes = 0;
        let add = |file: &Handle, _: &Path| {
            let names = if file.metadata().is_dir() {
                1
            } else {
                file.metadata().nlink().max(1)
            };
            bytes += file.metadata().blocks() * 512 / names;
            Ok(())
        };
        // The first write shows whether the file system has attributes, without which each call
        // would walk the tree again.
        let _ = xattr::set(&self.path, BYTES, b"null")
            .and_then(|()| walk(&Handle::open_unfollowed(&self.path)?, Mounts::Skip, add))
            .and_then(|()| xattr::set(&self.path, BYTES, bytes.to_string().as_bytes()));
    }
}
