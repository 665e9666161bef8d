//! Directories that an image declares as volumes: each container has its own, with what the image
//! has there, and may write to it also where its root is read-only.

use std::collections::HashMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use containerd_client::types::Mount as SnapshotMount;
use nodeagent_host::untrusted::{self, Handle, Mounts};

use super::{Error, Mount, mounting, volatile};

/// The most volumes that one image may declare. Each costs a copy and a mount.
const MAX_VOLUMES: usize = 256;

/// Makes a directory below `home` for each of `declared` that the pod mounts nothing at. `root` is
/// the container's root file system. Blocks.
pub fn make(
    declared: &[String],
    mounted: &[Mount],
    root: &[SnapshotMount],
    home: &Path,
) -> Result<Vec<Mount>, Error> {
    if declared.len() > MAX_VOLUMES {
        return Err(Error::InvalidSpec(format!(
            "the image declares more than {MAX_VOLUMES} volumes"
        )));
    }
    let wanted: Vec<PathBuf> = declared
        .iter()
        .map(|path| normal(path))
        .filter(|path| {
            path != Path::new("/") && !mounted.iter().any(|mount| mount.destination == *path)
        })
        .collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let view = home.join("image");
    // What an attempt that failed has left.
    mounting::unmount(&view).map_err(Error::io("unmounting", &view))?;
    untrusted::remove_tree(home).map_err(Error::io("removing", home))?;
    fs::create_dir_all(&view).map_err(Error::io("creating", &view))?;
    let mut root = root.to_vec();
    let _marker = volatile::skip_syncs(&mut root);
    mounting::mount_snapshot(&root, &view).map_err(Error::io("mounting", &view))?;
    let made: Result<Vec<Mount>, Error> = wanted
        .into_iter()
        .enumerate()
        .map(|(number, destination)| {
            let source = home.join(number.to_string());
            fill(&view, &destination, &source).map_err(Error::io("filling", &source))?;
            Ok(Mount {
                source,
                destination,
                ..Mount::default()
            })
        })
        .collect();
    mounting::unmount(&view).map_err(Error::io("unmounting", &view))?;
    fs::remove_dir(&view).map_err(Error::io("removing", &view))?;
    made
}

fn normal(path: &str) -> PathBuf {
    let mut normal = PathBuf::from("/");
    for part in Path::new(path).components() {
        match part {
            Component::Normal(part) => normal.push(part),
            Component::ParentDir => drop(normal.pop()),
            _ => {}
        }
    }
    normal
}

fn fill(root: &Path, inside: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    fs::set_permissions(target, fs::Permissions::from_mode(0o755))?;
    // Links in the image lead no further than the image.
    let directory = match Handle::open(root)?.resolve(inside) {
        Ok(found) if found.metadata().is_dir() => found,
        Err(error)
            if !matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Err(error);
        }
        _ => return Ok(()),
    };
    let mut copies = HashMap::new();
    untrusted::walk(&directory, Mounts::Skip, |file, path| {
        copy(file, &target.join(path), &mut copies)
    })
}

/// One file with its owner and mode. Devices and sockets are left out. `copies` has the files with
/// several names, by their inodes: those stay one file, or a small image could fill the disk.
fn copy(from: &Handle, to: &Path, copies: &mut HashMap<(u64, u64), PathBuf>) -> io::Result<()> {
    let found = from.metadata();
    let kind = found.file_type();
    fs::create_dir_all(if kind.is_dir() {
        to
    } else {
        to.parent().unwrap_or(to)
    })?;
    if kind.is_symlink() {
        std::os::unix::fs::symlink(from.target()?, to)?;
    } else if kind.is_file() {
        let inode = (found.dev(), found.ino());
        if let Some(first) = copies.get(&inode) {
            return fs::hard_link(first, to);
        }
        io::copy(&mut from.reader()?, &mut fs::File::create_new(to)?)?;
        copies.extend((found.nlink() > 1).then(|| (inode, to.to_owned())));
    } else if kind.is_fifo() {
        nix::unistd::mkfifo(to, nix::sys::stat::Mode::from_bits_truncate(found.mode()))?;
    } else if !kind.is_dir() {
        return Ok(());
    }
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    if kind.is_symlink() {
        return Ok(());
    }
    // After the owner, whose change clears the set-id bits.
    fs::set_permissions(to, fs::Permissions::from_mode(found.mode() & 0o7777))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_image_has_is_copied_and_links_stay_inside() {
        let directory = tempfile::tempdir().expect("a directory");
        let (root, target) = (
            directory.path().join("root"),
            directory.path().join("target"),
        );
        fs::create_dir_all(root.join("srv/data/inner")).expect("made");
        fs::write(root.join("srv/data/inner/file"), "x").expect("written");
        fs::set_permissions(root.join("srv/data"), fs::Permissions::from_mode(0o2775))
            .expect("opened up");
        std::os::unix::fs::symlink("/srv/data", root.join("data")).expect("linked");
        fs::hard_link(root.join("srv/data/inner/file"), root.join("srv/data/same"))
            .expect("linked");
        nix::unistd::mkfifo(&root.join("srv/data/pipe"), nix::sys::stat::Mode::S_IRWXU)
            .expect("a pipe");
        fill(&root, Path::new("/data"), &target).expect("filled");
        assert_eq!(target.join("same").metadata().expect("there").nlink(), 2);
        assert!(
            target
                .join("pipe")
                .metadata()
                .expect("there")
                .file_type()
                .is_fifo()
        );
        assert_eq!(
            fs::read_to_string(target.join("inner/file")).expect("there"),
            "x"
        );
        assert_eq!(target.metadata().expect("there").mode() & 0o7777, 0o2775);
        let empty = directory.path().join("empty");
        fill(&root, Path::new("/none"), &empty).expect("made");
        assert_eq!(fs::read_dir(&empty).expect("a directory").count(), 0);
        assert_eq!(normal("srv/../data//x/"), Path::new("/data/x"));
    }
}
