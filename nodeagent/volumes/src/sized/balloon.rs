//! Makes a pool in a file take as much of its disk as it needs, and no more.
//!
//! A sparse pool fails when its disk is full, and a preallocated one could never give room back,
//! since XFS does not shrink. So the *balloon*, a file in the pool that is never written, occupies
//! all that the pool must not use. The balloon's blocks are holes in the pool's file, and all
//! others are preallocated.

use std::fs::File;
use std::io;
use std::path::Path;

use super::xfs;
use crate::extents;

pub const NAME: &str = ".balloon";
const STEP_BYTES: u64 = 1 << 20;

pub struct Balloon<'a> {
    /// The pool's file.
    backing: File,
    root: &'a Path,
    file: File,
}

impl Balloon<'_> {
    /// Opens the balloon of the pool that is mounted at `root`. The caller has the pool's lock.
    pub fn open(backing: File, root: &Path) -> io::Result<Balloon<'_>> {
        Ok(Balloon {
            backing,
            root,
            file: File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(root.join(NAME))?,
        })
    }

    /// Resizes the balloon so that about this many bytes are free in the pool. All of them can then
    /// be written even if the disk fills up.
    pub fn leave_free(&self, wanted: u64) -> io::Result<()> {
        let (present, free) = (self.file.metadata()?.len(), || xfs::free_bytes(&self.file));
        if let Some(lacking) = wanted.checked_sub(present + free()?) {
            // XFS reserves a little of each new allocation group.
            let length = (self.backing.metadata()?.len() + lacking + lacking / 32)
                .next_multiple_of(xfs::TWO_GROUPS_BYTES / 2);
            self.backing.set_len(length)?;
            self.backing.sync_all()?;
            xfs::grow(self.root, length)?;
        }
        let length = (present + free()?).saturating_sub(wanted) / STEP_BYTES * STEP_BYTES;
        if length > present {
            extents::allocate(&self.file, present..length)?;
        }
        // A block must belong to the balloon for good before it becomes a hole, and be allocated
        // before the balloon lets it go.
        self.file.sync_all()?;
        self.back_all_but(length)?;
        self.file.set_len(length)
    }

    /// Allocates all of the pool's file but for the blocks of the balloon's first `length` bytes,
    /// which it frees.
    fn back_all_but(&self, length: u64) -> io::Result<()> {
        let on_device = |extents::Extent { range, shift, .. }| {
            range.start.wrapping_add(shift)..range.end.wrapping_add(shift)
        };
        let mut holes = Vec::from_iter(
            extents::map(&self.file, 0..length)?
                .into_iter()
                .map(on_device),
        );
        holes.sort_by_key(|hole| hole.start);
        holes
            .iter()
            .try_for_each(|hole| extents::punch(&self.backing, hole.clone()))?;
        for range in extents::gaps(0..self.backing.metadata()?.len(), holes) {
            extents::allocate(&self.backing, range)?;
        }
        self.backing.sync_all()
    }
}
