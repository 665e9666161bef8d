//! Advances the [lineage](crate::record) of a volume that is in use, whether it is an image or a
//! directory.

use std::fs::File;
use std::io;
use std::path::Path;

use keelson_volumes::lineage::Lineage;
use keelson_volumes::outdated::Provenance;
use serde::{Deserialize, Serialize};

use super::images::{GENERATION, Images};
use crate::image_files;
use crate::record::{ATTRIBUTE, PERIOD, boot_of, get, of_directory, set};

/// The circumstances of a copy's present period of writing. A disk can go back in time only while
/// they change.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Period {
    /// See [`boot_of`].
    boot: String,
    generation: u64,
}

/// Returns what a copy's directory says about it. `image` is the one in that directory, if the copy
/// is an image.
pub(crate) fn provenance_of(directory: &Path, image: Option<&File>) -> io::Result<Provenance> {
    let directory = File::open(directory)?;
    let written = get(&directory, PERIOD).map(|period: Period| period.generation);
    let activated = image.and_then(|image| get(image, GENERATION));
    Ok(Provenance {
        generation: written.max(activated).unwrap_or(0),
        lineage: of_directory(&directory),
    })
}

impl Images {
    /// Keeps the agent and its copiers from changing records at the same time. A pod could lock a
    /// volume's own directory for ever.
    fn lock_records(&self) -> io::Result<File> {
        image_files::lock(&self.pool.folder)
    }

    /// Advances the record of a copy that is in use, unless `change` returns `None`. Returns the
    /// record that the disk has then.
    pub(crate) fn change_record(
        &self,
        directory: &File,
        change: impl FnOnce(Option<&Lineage>) -> Option<Lineage>,
    ) -> io::Result<Option<Lineage>> {
        let _lock = self.lock_records()?;
        change(of_directory(directory).as_ref())
            .map_or(Ok(()), |next| set(directory, ATTRIBUTE, &next))?;
        Ok(of_directory(directory))
    }

    /// Returns what the disk says about a volume's own copy, or `None` if the node has none. All of
    /// it is durable.
    pub fn provenance(&self, name: &str) -> io::Result<Option<Provenance>> {
        let Some(directory) = self.copy_directory(name)? else {
            return Ok(None);
        };
        let is_image = directory.parent() != Some(&self.pool.folder);
        let image = if is_image {
            image_files::image_in(&directory)?.map(|(image, _)| image)
        } else {
            None
        };
        let _lock = self.lock_records()?;
        provenance_of(&directory, image.as_ref()).map(Some)
    }

    /// Begins a new period of writing, and returns the volume's lineage.
    pub fn begin_period(&self, name: &str) -> io::Result<Option<Lineage>> {
        let directory = File::open(self.copy_directory(name)?.ok_or(io::ErrorKind::NotFound)?)?;
        self.change_record(&directory, |found| {
            Some(Lineage::of_next_period(found, rand::random()))
        })
    }

    /// Prepares a volume of this generation for its pods. Its first use on each mount of its disk
    /// begins a new period, so that writes to an older disk never pass for those that it has lost.
    /// Returns true if it has begun one.
    pub fn open_for_writing(&self, name: &str, generation: u64) -> io::Result<bool> {
        let Some(path) = self.copy_directory(name)? else {
            return Ok(false);
        };
        let directory = File::open(&path)?;
        let last: Period = get(&directory, PERIOD).unwrap_or_default();
        let present = Period {
            boot: boot_of(&path)?,
            generation: generation.max(last.generation),
        };
        if present == last || self.begin_period(name)?.is_none() {
            return Ok(false);
        }
        set(&directory, PERIOD, &present).map(|()| true)
    }
}
