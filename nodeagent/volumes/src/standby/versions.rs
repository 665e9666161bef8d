//! The version and the lineage that a primary keeps beside its image, so that the standby can tell
//! whether the image has gone back in time.

use std::fs::File;
use std::io;

use keelson_volumes::lineage::Lineage;
use keelson_volumes::replica::Version;
use xattr::FileExt as _;

use crate::sized::{GENERATION, Images, Slot};
use crate::{image_files, record};

/// The attribute that has the version of the last update. It is on the image's directory, and so
/// outlasts a rollback.
const VERSION: &str = "user.keelson.version";

fn read<T: Default + serde::de::DeserializeOwned>(file: &File, attribute: &str) -> io::Result<T> {
    Ok(file
        .get_xattr(attribute)?
        .and_then(|text| serde_json::from_slice(&text).ok())
        .unwrap_or_default())
}

pub fn generation_of(image: &File) -> io::Result<u64> {
    read(image, GENERATION)
}

/// Keeps a volume's version as it is, until the file is dropped. A move to a third node takes the
/// version along, and a later update would make that copy seem older than the standby.
pub fn pin_version(images: &Images, name: &str) -> io::Result<File> {
    let missing = || io::Error::other(format!("{name} has no image on its node"));
    let (image, _) = images
        .find(&Slot::Volume(name.to_owned()))?
        .ok_or_else(missing)?;
    image.lock()?;
    // The lock's earlier holder may have given the volume up.
    if images.has_volume(name)? {
        Ok(image)
    } else {
        Err(missing())
    }
}

/// The stored version of one volume.
pub struct Stamp<'a> {
    images: &'a Images,
    name: String,
    /// The image's directory. It stays open, so that a restored copy which takes over its name
    /// never gets a version.
    directory: File,
    pub version: Version,
}

impl<'a> Stamp<'a> {
    pub fn open(images: &'a Images, name: &str, image_generation: u64) -> io::Result<Stamp<'a>> {
        let directory = File::open(
            images
                .directory(&Slot::Volume(name.to_owned()))?
                .ok_or(io::ErrorKind::NotFound)?,
        )?;
        let version = Version::first_of(image_generation).max(read(&directory, VERSION)?);
        Ok(Stamp {
            images,
            name: name.to_owned(),
            directory,
            version,
        })
    }

    pub fn lineage(&self) -> Option<Lineage> {
        record::of_directory(&self.directory)
    }

    /// Takes a step, and returns the lineage of a snapshot before which the volume had `found`. If
    /// a backup or a rollback has come in between, the snapshot may lack their data, and so gets no
    /// step.
    pub fn step_from(&self, found: Option<Lineage>) -> io::Result<Option<Lineage>> {
        let (next, mut is_unchanged) = (found.as_ref().map(Lineage::next_step), false);
        let stored = self.images.change_record(&self.directory, |present| {
            is_unchanged = present == found.as_ref();
            next.filter(|_| is_unchanged)
        })?;
        Ok(if is_unchanged { stored } else { found })
    }

    /// Makes [`Stamp::version`] durable. Waits while the version is pinned, and fails if the volume
    /// has left the node.
    pub fn store(&self) -> io::Result<()> {
        let _pin = pin_version(self.images, &self.name)?;
        self.directory
            .set_xattr(VERSION, &serde_json::to_vec(&self.version)?)?;
        image_files::sync(&self.directory)
    }
}
