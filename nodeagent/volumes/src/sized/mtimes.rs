//! Keeps the mtimes of mounted images current, for tools such as rsync and for the time of a copy
//! that is set aside.
//!
//! A loop device syncs its file with `fsync`. If a write has changed the file's mtime, that writes
//! the pool's log too, and so doubles the flushes of a database's commit. So an image with a file
//! system is attached through a descriptor that sets no times, and is touched only now and then.
//! The image of a block volume keeps exact times, by which backups tell whether it has changed.

use std::collections::HashMap;
use std::time::SystemTime;

use keelson_volumes::storage::sized::{MOUNTS, Mode};

use super::images::{Images, Slot};
use crate::image_files::names_in;

/// For each mounted volume, the sectors that its device had written when its image was last
/// touched.
#[derive(Default)]
pub struct Mtimes(HashMap<String, u64>);

impl Mtimes {
    /// Touches the images that were written since the last call. One that fails is tried again by
    /// the next.
    pub fn refresh(&mut self, images: &Images) {
        let before = std::mem::take(&mut self.0);
        for name in names_in(&images.pool.path(MOUNTS)).unwrap_or_default() {
            let Some(written) = images.attachment(&name).written_sectors() else {
                continue;
            };
            let touch = || match images.find(&Slot::Volume(name.clone()))? {
                Some((image, Mode::Filesystem)) => image.set_modified(SystemTime::now()),
                _ => Ok(()),
            };
            if before.get(&name) == Some(&written) || touch().is_ok() {
                self.0.insert(name, written);
            }
        }
    }
}
