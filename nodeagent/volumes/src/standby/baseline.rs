//! What a primary keeps of its updates from one session to the next, so that neither node has to
//! read the volume again.
//!
//! A baseline is a reflink that has only blocks of committed updates. A write to a shared block
//! moves it. So a block that the image still shares with its baseline has not changed since such an
//! update, and every copy of that update or a later one has it. That holds for each block by
//! itself, so a baseline may lag, or be left half done by a crash.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use keelson_volumes::replica::Version;
use serde::{Deserialize, Serialize};
use xattr::FileExt as _;

use crate::sized::mirror::Mirror;
use crate::sized::{Images, Scratch, Slot};
use crate::{extents, image_files};

/// The attribute of a baseline that has its [`Origin`].
const ORIGIN: &str = "user.keelson.baseline";

/// An image's inode and time of birth.
pub type Identity = (u64, SystemTime);

#[derive(Serialize, Deserialize)]
struct Origin {
    /// The image to which the baseline belongs. The new image after a rollback shares old blocks
    /// with the baseline, which later updates have replaced on the standby.
    image: Identity,
    /// The version of the latest update from which the baseline may have blocks.
    version: Version,
}

pub fn identity(image: &File) -> io::Result<Identity> {
    image
        .metadata()
        .and_then(|image| Ok((image.ino(), image.created()?)))
}

/// Returns the baseline of the mirror's image, if there is one, with its version.
pub fn find(images: &Images, name: &str, mirror: &Mirror) -> io::Result<Option<(File, Version)>> {
    let Some((baseline, _)) = images.find(&Slot::Baseline(name.to_owned()))? else {
        return Ok(None);
    };
    let origin = baseline
        .get_xattr(ORIGIN)?
        .and_then(|json| serde_json::from_slice::<Origin>(&json).ok());
    let image = identity(&mirror.image)?;
    Ok(origin
        .filter(|origin| origin.image == image)
        .map(|origin| (baseline, origin.version)))
}

/// Makes the baseline equal the mirror, which the standby has committed with this version.
pub fn advance(images: &Images, name: &str, mirror: &Mirror, version: Version) -> io::Result<()> {
    let (baseline, earlier) = match find(images, name, mirror)? {
        Some(found) => found,
        None => {
            let (slot, empty) = (
                Slot::Baseline(name.to_owned()),
                image_files::draft(&images.pool.create()?)?,
            );
            images.discard(Scratch::Baseline(name))?;
            images.publish(&empty, &slot, mirror.mode)?;
            (empty, version)
        }
    };
    // XFS logs the attribute before the blocks that follow, so a power cut cannot leave new blocks
    // under a lower version.
    let origin = Origin {
        image: identity(&mirror.image)?,
        version: version.max(earlier),
    };
    baseline.set_xattr(ORIGIN, &serde_json::to_vec(&origin)?)?;
    let length = mirror.copy.metadata()?.len();
    baseline.set_len(length)?;
    extents::windows(length).try_for_each(|window| {
        extents::share_differences(&mirror.copy, &baseline, window).map(drop)
    })?;
    image_files::sync(&baseline)
}
