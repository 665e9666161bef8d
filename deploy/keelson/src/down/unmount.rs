//! Unmounts what pods had, and takes the volumes of the class `sized` apart from the top: mounts,
//! loop devices, and then the pool.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use keelson_files::mounts::Mount;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::mounts;
use keelson_machine::host::mounts::real;
use keelson_machine::{files, host};
use keelson_terminal::{Error, Result, output};

use super::loop_devices::{self, LoopDevice};
use crate::installation::sized::Directory;

/// The kernel detaches a loop device in the background, after its last user has gone.
const DETACH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// No agent and no pod may run.
pub async fn all(layout: &Layout, cluster: &Cluster) -> Result<()> {
    host::standard_paths::release(layout)?;
    let mut sized = Vec::from_iter(
        cluster
            .node_names()
            .iter()
            .map(|node| Directory::of(layout, node)),
    );
    sized.retain(|directory| directory.0.exists());
    let devices = if sized.is_empty() {
        Vec::new()
    } else {
        release_images(layout, &sized)?
    };
    mounts::unmount(|table| table.of_pods(layout))?;
    await_detached(devices).await;
    sized.iter().for_each(|directory| sync(&directory.0));
    Ok(())
}

/// Does all that needs the pools mounted. Returns the loop devices of the volumes and of the pools.
fn release_images(layout: &Layout, sized: &[Directory]) -> Result<Vec<LoopDevice>> {
    let holders = Vec::from_iter(
        sized
            .iter()
            .map(|directory| real(&directory.images()))
            .filter(|path| path.exists()),
    );
    let volumes = Vec::from_iter(holders.iter().flat_map(|holder| files::entries(holder)));
    let images =
        |name: &str| -> Vec<PathBuf> { volumes.iter().map(|volume| volume.join(name)).collect() };
    let pools = Vec::from_iter(sized.iter().map(Directory::pool_file));
    let mut devices = loop_devices::backed_by(&[images("filesystem"), pools].concat());

    // A lazy unmount writes nothing as long as some process has a file open.
    sized
        .iter()
        .flat_map(Directory::mount_points)
        .for_each(|point| sync(&point));
    // The device nodes go before their devices, or they could come to stand for somebody else's.
    let holds_images = |mount: &Mount| {
        holders
            .iter()
            .any(|holder| holder.starts_with(&mount.point))
    };
    mounts::unmount(|table| {
        table
            .of_pods(layout)
            .into_iter()
            .filter(|mount| !holds_images(mount))
            .collect()
    })?;
    // Writes to these images set no mtime, and the agent is no longer there to do it. rsync would
    // pass over their last changes.
    for image in images("filesystem")
        .iter()
        .filter_map(|path| std::fs::File::open(path).ok())
    {
        let _ = image.set_modified(SystemTime::now());
    }
    // Only these devices are not detached by an unmount.
    for device in loop_devices::backed_by(&images("block")) {
        device
            .detach()
            .map_err(|error| Error::file("detach", &device.path, error))?;
        devices.push(device);
    }
    holders.iter().for_each(|holder| sync(holder));
    Ok(devices)
}

/// A failure is only a warning, because a file system that a full disk has shut down must be
/// unmounted all the more.
fn sync(path: &Path) {
    if let Err(error) = keelson_files::sync_file_system(path) {
        output::warn(format_args!(
            "Warning: {}",
            Error::file("sync", path, error)
        ));
    }
}

async fn await_detached(mut devices: Vec<LoopDevice>) {
    let started = Instant::now();
    while !devices.is_empty() && started.elapsed() < DETACH_TIMEOUT {
        tokio::time::sleep(POLL).await;
        devices.retain(LoopDevice::is_attached);
    }
    for device in devices {
        output::warn(format_args!(
            "Warning: a process or a mount namespace still uses the sized volumes on {}; end it before you move or copy the data",
            device.path.display()
        ));
    }
}
