//! Pods with users of their own (`hostUsers: false`, KEP-127): their root is nobody on the node.
//!
//! Each such pod has a range of ids. Images and volumes stay on the disk as they are, and are shown
//! to it through mounts that shift their owners. The agent makes these itself, so neither
//! containerd 2 nor runc 1.2 is needed. They are there only while a container is made, which keeps
//! its own copies of them.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use containerd_client::types::Mount;
use nix::NixPath as _;
use nix::errno::Errno;
use oci_spec::runtime::Spec;
use parking_lot::Mutex;

use super::mounting;

/// Ids of one pod.
pub const IDS: u32 = 1 << 16;
/// Far above the ranges that `useradd` hands out.
const FIRST: u32 = 0x7000_0000;
const MAX_PODS: u32 = 4000;
const FILE: &str = "first-user";

/// The first id of the pod with this directory, which is the pod's until the directory goes.
pub fn reserve(pod_directory: &Path) -> io::Result<u32> {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let read = |directory: &Path| {
        str::from_utf8(&keelson_files::read(&directory.join(FILE)).ok()?)
            .ok()?
            .parse::<u32>()
            .ok()
    };
    if let Some(first) = read(pod_directory) {
        return Ok(first);
    }
    let pods = fs::read_dir(pod_directory.join(".."))?;
    let taken: Vec<u32> = pods.flatten().filter_map(|pod| read(&pod.path())).collect();
    let free = (0..MAX_PODS)
        .map(|number| FIRST + number * IDS)
        .find(|first| !taken.contains(first));
    let first = free.ok_or_else(|| {
        io::Error::other("could not find an empty slot to allocate a user namespace")
    })?;
    keelson_files::Durable.write(
        &pod_directory.join(FILE),
        first.to_string().as_bytes(),
        0o644,
    )?;
    Ok(first)
}

/// Lets the container take what it binds from `directory`, and gives what [`Shifted::new`] has to
/// put there.
pub fn redirect(spec: &mut Spec, directory: &Path) -> Vec<PathBuf> {
    let binds = spec
        .mounts_mut()
        .iter_mut()
        .flatten()
        .filter(|mount| mount.typ().as_deref() == Some("bind"));
    let mut sources = Vec::new();
    for mount in binds {
        let shifted = directory.join(sources.len().to_string());
        sources.push(mount.source().clone().unwrap_or_default());
        mount.set_source(Some(shifted));
    }
    sources
}

/// Gives the top directory of a root file system to the pod.
pub fn give_root(rootfs: &[Mount], first: u32) -> io::Result<()> {
    let upper = rootfs
        .iter()
        .flat_map(|mount| &mount.options)
        .find_map(|option| option.strip_prefix("upperdir="));
    let upper =
        upper.ok_or_else(|| io::Error::other("user namespaces need --snapshotter=overlayfs"))?;
    let top = fs::metadata(upper)?;
    chown(
        upper,
        Some(first + top.uid() % IDS),
        Some(first + top.gid() % IDS),
    )
}

/// Gives a container that has not begun its pipes, without which it cannot open `/dev/stdout`.
pub fn give_streams(pid: u32) -> io::Result<()> {
    let user = fs::metadata(format!("/proc/{pid}"))?.uid();
    for stream in (0..3).map(|number| format!("/proc/{pid}/fd/{number}")) {
        if fs::metadata(&stream)?.file_type().is_fifo() {
            chown(&stream, Some(user), None)?;
        }
    }
    Ok(())
}

/// The mounts for one container; they go when this is dropped.
pub struct Shifted(PathBuf);

impl Shifted {
    /// Shows `sources` and the layers of `rootfs` at `directory` as the user namespace of the
    /// process `pid` needs them; `first` is its root.
    pub fn new(
        directory: PathBuf,
        (pid, first): (u32, u32),
        sources: &[PathBuf],
        rootfs: &mut [Mount],
    ) -> io::Result<Shifted> {
        let users = File::open(format!("/proc/{pid}/ns/user"))?;
        fs::create_dir_all(&directory)?;
        // What is set-user-id there is nothing for the node's own users.
        chown(&directory, Some(first), None)?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700))?;
        let shifted = Shifted(directory);
        let mut count = 0;
        let mut show = |source: &Path| {
            let target = shifted.0.join(count.to_string());
            count += 1;
            match shift(source, &target, &users) {
                Ok(()) => Ok(target.display().to_string()),
                Err(error) => {
                    let source = source.display();
                    Err(io::Error::other(format!(
                        "{source}: {error} (its file system may not support idmap mounts)"
                    )))
                }
            }
        };
        for source in sources {
            show(source)?;
        }
        for option in rootfs.iter_mut().flat_map(|mount| &mut mount.options) {
            if let Some(layers) = option.strip_prefix("lowerdir=") {
                let layers: io::Result<Vec<String>> = layers
                    .split(':')
                    .map(|layer| show(Path::new(layer)))
                    .collect();
                *option = format!("lowerdir={}", layers?.join(":"));
            }
        }
        Ok(shifted)
    }
}

impl Drop for Shifted {
    fn drop(&mut self) {
        if let Err(error) = clear(&self.0) {
            tracing::warn!(place = %self.0.display(), %error, "cannot remove a container's mounts");
        }
    }
}

/// Never removes a directory's content: where a mount has stayed, that is a volume's data.
pub fn clear(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        mounting::unmount(&path)?;
        fs::remove_dir(&path).or_else(|_| fs::remove_file(&path))?;
    }
    fs::remove_dir(directory)
}

fn shift(source: &Path, target: &Path, users: &File) -> io::Result<()> {
    if source.is_dir() {
        fs::create_dir(target)
    } else {
        File::create_new(target).map(drop)
    }?;
    let flags =
        libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | libc::AT_RECURSIVE as libc::c_uint;
    // SAFETY: the path ends in NUL and outlives the call.
    let tree = source.with_nix_path(|path| unsafe {
        libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags)
    })?;
    // SAFETY: the kernel has just given us this descriptor.
    let tree = unsafe { OwnedFd::from_raw_fd(Errno::result(tree)? as RawFd) };
    let (descriptor, itself) = (tree.as_raw_fd(), c"".as_ptr());
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: 0,
        // Or taking the copy away would unmount what is below the original.
        propagation: libc::MS_PRIVATE,
        userns_fd: users.as_raw_fd() as u64,
    };
    let (flags, size) = (
        libc::AT_EMPTY_PATH | libc::AT_RECURSIVE,
        size_of_val(&attributes),
    );
    // SAFETY: the attributes are as long as the kernel is told.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            descriptor,
            itself,
            flags,
            &raw const attributes,
            size,
        )
    })?;
    // SAFETY: both paths end in NUL and outlive the call.
    let moved = target.with_nix_path(|path| unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            descriptor,
            itself,
            libc::AT_FDCWD,
            path.as_ptr(),
            libc::MOVE_MOUNT_F_EMPTY_PATH,
        )
    })?;
    Errno::result(moved)?;
    Ok(())
}
