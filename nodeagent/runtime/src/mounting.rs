//! Snapshots mounted by the agent itself: images as volumes, and what an image has where it
//! declares a volume.

use std::io;
use std::path::{Path, PathBuf};

use containerd_client::types::Mount;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

/// The kernel reads a page of options.
const MAX_OPTIONS_BYTES: usize = 4095;

/// Mounts the first of what a snapshotter responds with (there is one) at `target`, which exists.
pub fn mount_snapshot(mounts: &[Mount], target: &Path) -> io::Result<()> {
    let Some(one) = mounts.first() else {
        return Ok(());
    };
    let mut flags = MsFlags::empty();
    let mut data = Vec::new();
    for option in &one.options {
        match option.as_str() {
            "ro" => flags |= MsFlags::MS_RDONLY,
            "bind" => flags |= MsFlags::MS_BIND,
            "rbind" => flags |= MsFlags::MS_BIND | MsFlags::MS_REC,
            "rw" => {}
            other => data.push(other),
        }
    }
    if flags.contains(MsFlags::MS_BIND) {
        mount(
            Some(one.source.as_str()),
            target,
            None::<&str>,
            flags - MsFlags::MS_RDONLY,
            None::<&str>,
        )?;
        if flags.contains(MsFlags::MS_RDONLY) {
            // What is bound becomes read-only in a second step only.
            let again = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
            mount(None::<&str>, target, None::<&str>, again, None::<&str>)?;
        }
        return Ok(());
    }
    let options = data.join(",");
    if options.len() <= MAX_OPTIONS_BYTES {
        return Ok(mount(
            Some(one.source.as_str()),
            target,
            Some(one.r#type.as_str()),
            flags,
            Some(options.as_str()),
        )?);
    }
    let (base, options) = shortened(&data)
        .ok_or_else(|| io::Error::other("an image has too many layers to be mounted"))?;
    let (source, kind, target) = (one.source.clone(), one.r#type.clone(), target.to_owned());
    // The names are as seen from a thread that has a working directory of its own.
    let mounting = std::thread::spawn(move || -> Result<(), Errno> {
        unshare(CloneFlags::CLONE_FS)?;
        nix::unistd::chdir(&base)?;
        mount(
            Some(source.as_str()),
            &target,
            Some(kind.as_str()),
            flags,
            Some(options.as_str()),
        )
    });
    match mounting.join() {
        Ok(outcome) => Ok(outcome?),
        Err(_) => Err(io::Error::other("the thread that mounts broke off")),
    }
}

/// The directory that all layers lie in, and the options with names that begin there.
fn shortened(data: &[&str]) -> Option<(PathBuf, String)> {
    let layers = data
        .iter()
        .find_map(|option| option.strip_prefix("lowerdir="))?;
    let first = layers.split(':').next()?;
    // `…/snapshots/NUMBER/fs`
    let base = Path::new(first).parent()?.parent()?;
    let prefix = format!("{}/", base.display());
    let options = data.iter().map(|option| match option.split_once('=') {
        Some(("lowerdir", layers)) => {
            let short = layers
                .split(':')
                .map(|layer| layer.strip_prefix(prefix.as_str()).unwrap_or(layer));
            format!("lowerdir={}", short.collect::<Vec<_>>().join(":"))
        }
        _ => (*option).to_owned(),
    });
    let options = options.collect::<Vec<_>>().join(",");
    (options.len() <= MAX_OPTIONS_BYTES).then(|| (base.to_owned(), options))
}

pub fn unmount(target: &Path) -> io::Result<()> {
    match umount2(target, MntFlags::MNT_DETACH) {
        Err(errno) if !matches!(errno, Errno::EINVAL | Errno::ENOENT) => Err(errno.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_layers_are_named_from_where_they_lie() {
        let layers: Vec<String> = (0..120)
            .map(|number| format!("/var/lib/containerd/snapshots/{number}/fs"))
            .collect();
        let option = format!("lowerdir={}", layers.join(":"));
        let (base, options) = shortened(&["index=off", &option]).expect("short enough");
        assert_eq!(base, Path::new("/var/lib/containerd/snapshots"));
        assert!(
            options.starts_with("index=off,lowerdir=0/fs:1/fs:"),
            "{options}"
        );
    }
}
