//! Named network namespaces: files that a namespace is bound to, so that it outlives every process.
//!
//! Istio, Cilium and Multus open the path that a CNI plugin was given from their own pods, which mount `/var/run/netns`. So a
//! namespace can have a second name there. Others use that directory too, so only the node's own one tells what is the node's.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use super::Error;
use crate::untrusted::if_found;

pub(crate) const STANDARD_DIRECTORY: &str = "/var/run/netns";

pub struct NetworkNamespaces {
    directory: PathBuf,
    /// Where the second names are, once there are any.
    public: OnceLock<PathBuf>,
}

impl NetworkNamespaces {
    pub fn new(directory: PathBuf) -> Self {
        NetworkNamespaces { directory, public: OnceLock::new() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Makes it with `lo` up; takes up what a run before has left half made.
    pub async fn create(&self, name: &str) -> Result<PathBuf, Error> {
        let path = self.path(name);
        if is_namespace(&path) {
            return Ok(path);
        }
        fs::create_dir_all(&self.directory).map_err(Error::io("creating", &self.directory))?;
        keelson_files::overwrite(&path, "").map_err(Error::io("creating", &path))?;
        let target = path.clone();
        let (done, outcome) = tokio::sync::oneshot::channel();
        // A thread of its own: it changes its namespace, and no other work may ever run on it after that.
        std::thread::Builder::new()
            .name("netns".into())
            .spawn(move || {
                let _ = done.send(make(&target));
            })
            .map_err(Error::io("starting a thread for", &path))?;
        let outcome = outcome.await.unwrap_or_else(|_| Err(io::Error::other("thread ended")));
        if let Err(error) = outcome {
            let _ = fs::remove_file(&path);
            return Err(Error::io("creating network namespace", path)(error));
        }
        Ok(path)
    }

    /// Gives a name to the one that the process `pid` is in.
    pub fn adopt(&self, name: &str, pid: u32) -> Result<(), Error> {
        let path = self.path(name);
        fs::create_dir_all(&self.directory).map_err(Error::io("creating", &self.directory))?;
        keelson_files::overwrite(&path, "").map_err(Error::io("creating", &path))?;
        let source = format!("/proc/{pid}/ns/net");
        mount(Some(source.as_str()), &path, None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .map_err(|errno| Error::io("mounting", &path)(errno.into()))
    }

    /// From now on namespaces have a second name in `directory`, also those that exist.
    pub(crate) fn publish_in(&self, directory: &Path) -> Result<(), Error> {
        share_as_iproute2_does(directory).map_err(Error::io("sharing", directory))?;
        self.public.get_or_init(|| directory.to_owned());
        let names = self.names()?;
        names.iter().filter(|name| is_namespace(&self.path(name))).try_for_each(|name| self.publish(name).map(drop))
    }

    /// Gives it its second name, and returns the path for CNI plugins.
    pub(crate) fn publish(&self, name: &str) -> Result<PathBuf, Error> {
        let Some(directory) = self.public.get() else { return Ok(self.path(name)) };
        let path = public_path(directory, name);
        if !is_namespace(&path) {
            fs::create_dir_all(directory).map_err(Error::io("creating", directory))?;
            keelson_files::overwrite(&path, "").map_err(Error::io("creating", &path))?;
            mount(Some(&self.path(name)), &path, None::<&str>, MsFlags::MS_BIND, None::<&str>)
                .map_err(|errno| Error::io("mounting", &path)(errno.into()))?;
        }
        Ok(path)
    }

    /// Gone already is no error.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        // An earlier agent may have published it.
        let public = self.public.get().map_or(Path::new(STANDARD_DIRECTORY), PathBuf::as_path);
        for path in [public_path(public, name), self.path(name)] {
            // Unmounts whatever has piled up, then takes the file away.
            while umount2(&path, MntFlags::MNT_DETACH).is_ok() {}
            if_found(fs::remove_file(&path)).map_err(Error::io("removing", path))?;
        }
        Ok(())
    }

    pub fn names(&self) -> Result<Vec<String>, Error> {
        let listed = if_found(fs::read_dir(&self.directory)).map_err(Error::io("listing", &self.directory))?;
        let Some(entries) = listed else { return Ok(Vec::new()) };
        Ok(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
    }
}

/// containerd's prefix. `keelson down` knows it too.
fn public_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("cni-{name}"))
}

/// Or else the first `ip netns add` mounts the directory over itself, and the mounts that it covers keep their files for ever.
fn share_as_iproute2_does(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let share = || mount(None::<&str>, directory, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>);
    if share().is_err() {
        mount(Some(directory), directory, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
        share()?;
    }
    Ok(())
}

fn is_namespace(path: &Path) -> bool {
    use nix::sys::statfs::{NSFS_MAGIC, statfs};
    statfs(path).is_ok_and(|status| status.filesystem_type() == NSFS_MAGIC)
}

fn make(target: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    set_loopback_up()?;
    mount(Some("/proc/thread-self/ns/net"), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(())
}

/// Two ioctls in the namespace that the thread is in: starting a plugin for it would cost more than the rest.
fn set_loopback_up() -> io::Result<()> {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
    use std::os::fd::AsRawFd;

    let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    // SAFETY: an ifreq is plain data, for which all zeroes is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, letter) in request.ifr_name.iter_mut().zip(b"lo") {
        *slot = *letter as libc::c_char;
    }
    let flags = libc::IFF_UP | libc::IFF_RUNNING;
    request.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: the descriptor is open, and the request is an ifreq that outlives the call.
    let outcome = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request) };
    if outcome < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
