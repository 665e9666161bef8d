//! Saves what a volume has written to an image that somebody has removed while it was attached, or
//! replaced as `rsync` does. That file has lost its name, and would go with its device.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use keelson_volumes::retired::{Fate, Kind};
use keelson_volumes::storage::sized::Mode;

use super::images::{Images, Slot};
use super::loop_device::LoopDevice;
use crate::extents;
use crate::kernel::drop_cache;
use crate::retired::Area;

const CHUNK_BYTES: u64 = 1 << 20;

impl Images {
    /// Returns the device at the volume's path, if its file is in the pool, and is not the volume's
    /// image.
    fn replaced_device(&self, name: &str) -> Option<(LoopDevice, Mode)> {
        let attachment = self.attachment(name);
        let device = attachment.device().ok()??;
        let ((disk, _), pool) = (
            device.backing().ok()??,
            self.pool.root().ok()??.metadata().ok()?,
        );
        let is_current = match self.find(&Slot::Volume(name.to_owned())).ok()? {
            Some((image, _)) => device.serves(&image).ok()?,
            None => false,
        };
        (disk == pool.dev() && !is_current).then(|| (device, attachment.mode()))
    }

    pub fn is_replaced(&self, name: &str) -> bool {
        self.replaced_device(name).is_some()
    }

    /// Retires the content of such a device, if there is one, and detaches it. The caller has the
    /// volume's lock, if it has a directory.
    pub(super) fn retire_replaced(&self, name: &str) -> io::Result<()> {
        let Some((device, mode)) = self.replaced_device(name) else {
            return Ok(());
        };
        let (attachment, root) = (self.attachment(name), self.pool.create()?);
        // A file system that has shut down cannot be flushed, and its device still has what was
        // synced.
        let _ = attachment.flush();
        let mut source = File::open(&device.path)?;
        drop_cache(&source)?;
        let length = source.seek(SeekFrom::End(0))?;
        let no_room = |error: io::Error| {
            io::Error::new(
                error.kind(),
                format!("cannot save the data of the image that was removed: {error}"),
            )
        };
        let (copy, mut buffer) = (
            self.pool.allocate(length).map_err(no_room)?,
            vec![0; CHUNK_BYTES as usize],
        );
        for range in extents::split(0..length, CHUNK_BYTES) {
            let chunk = &mut buffer[..(range.end - range.start) as usize];
            source.read_exact_at(chunk, range.start)?;
            if chunk.iter().any(|byte| *byte != 0) {
                copy.write_all_at(chunk, range.start)?;
            }
        }
        drop(source);
        Area::new(&root).retire_draft(
            &copy,
            mode,
            &root.join(name),
            name,
            Kind::Displaced,
            Fate::Kept,
        )?;
        attachment.detach(None)?;
        device.detach()?;
        extents::drop_preallocation(&copy)
    }
}
