//! Gives up a primary's image when the standby has taken its place. No pod may use the volume.

use std::fs::File;
use std::io;

use jiff::Timestamp;
use keelson_files::Durable;
use keelson_volumes::replica::Record;
use keelson_volumes::standby::SetAside;
use keelson_volumes::storage::sized::Mode;
use keelson_volumes::{Volume, primary};

use super::copies::{Copies, Locked};
use super::journal::write_record;
use super::versions::generation_of;
use crate::moves::{Departure, Transit, UNCHECKED};
use crate::sized::snapshots::Facts;
use crate::sized::{Images, Slot};
use crate::{extents, image_files, record};

/// Gives up the images of a group whose standby has had the last update, calls `on_commit`, and
/// keeps them as whole copies. `is_checked` says that the standby has been read back whole.
pub fn hand_over(
    images: &Images,
    group: &[Volume],
    generation: u64,
    is_checked: bool,
    on_commit: impl FnOnce(),
) -> io::Result<()> {
    let (transit, time, mut left) = (
        Transit::new(&images.pool.create()?),
        Timestamp::now().as_second(),
        Vec::new(),
    );
    for volume @ Volume {
        name, uid, pair, ..
    } in group
    {
        let found = pair.clone().zip(images.find(&Slot::Volume(name.clone()))?);
        let ((pair, image), locked) = (
            found.ok_or(io::ErrorKind::NotFound)?,
            Copies(images).lock(name)?,
        );
        images.detach(name)?;
        // The copy keeps its lineage for a failover that comes before its first update.
        record::read(&images.pool.create()?.join(name))
            .map_or(Ok(()), |it| record::write(&locked.directory, &it))?;
        if !is_checked {
            xattr::set(images.pool.create()?.join(name), UNCHECKED, b"")?;
        }
        transit.leave(
            name,
            uid,
            &Departure {
                generation,
                to: pair.node,
            },
        )?;
        left.push((
            name,
            locked,
            image,
            Record::after_handover(volume, generation, time),
        ));
    }
    on_commit();
    left.iter()
        .try_for_each(|(name, locked, (image, mode), record)| {
            seed(images, name, locked, image, *mode, Some(record))
        })
}

/// Turns the image of a volume that has failed over into the snapshot with this ID. The API server
/// must just have shown another node as the volume's primary.
pub fn set_aside(images: &Images, order: &SetAside, id: &str) -> io::Result<()> {
    let (name, root) = (&order.volume, images.pool.create()?);
    let target = images
        .directory(&Slot::Snapshot(id.to_owned()))?
        .ok_or(io::ErrorKind::InvalidInput)?;
    let Some((image, mode)) = images.find(&Slot::Volume(name.clone()))? else {
        return Ok(());
    };
    if image_files::image_in(&target)?.is_some()
        || !primary::must_set_aside(order, generation_of(&image)?, false)
    {
        return Ok(());
    }
    let locked = Copies(images).lock(name)?;
    let time = image.metadata()?.modified()?.try_into().unwrap_or_default();
    Facts {
        time,
        capacity: order.capacity,
    }
    .write(&image)?;
    let departure = Departure {
        generation: order.generation,
        to: order.to.clone(),
    };
    Transit::new(&root).note_departure(name, &order.uid, &departure)?;
    Durable.create_directory(target.parent().unwrap_or(&root), 0o700)?;
    images.detach_and(name, |directory| Durable.rename(directory, &target))?;
    extents::drop_preallocation(&image)?;
    seed(images, name, &locked, &image, mode, None)
}

/// Creates the node's standby copy as a reflink of the image, so that the new primary sends only
/// what differs. The image itself will not do: a mount in another namespace can still write to it.
fn seed(
    images: &Images,
    name: &str,
    locked: &Locked,
    image: &File,
    mode: Mode,
    record: Option<&Record>,
) -> io::Result<()> {
    let (copy, path) = (
        image_files::draft(&locked.directory)?,
        locked.directory.join(image_files::file_name(mode)),
    );
    extents::share(image, &copy, 0..image.metadata()?.len())?;
    write_record(&copy, record)?;
    Copies(images).retire_reflink(locked, name)?;
    Durable.remove(&path)?;
    image_files::link(&copy, &path)
}
