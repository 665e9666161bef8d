//! Named network namespaces: files that a namespace is bound to, so that it outlives every process.
//!
//! Istio, Cilium and Multus open the path that a CNI plugin was given from their own pods, which
//! mount `/var/run/netns`. So a namespace can have a second name there. Others use that directory
//! too, so only the node's own one tells what is the node's.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::Error;
use crate::namespace_files::{self, is_bound};
use crate::untrusted::{blocking, if_found};

pub const STANDARD_DIRECTORY: &str = "/var/run/netns";

pub struct NetworkNamespaces {
    directory: PathBuf,
    /// Where the second names are, once there are any.
    public: OnceLock<PathBuf>,
}

impl NetworkNamespaces {
    pub fn new(directory: PathBuf) -> Self {
        NetworkNamespaces {
            directory,
            public: OnceLock::new(),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Makes it with `lo` up; takes up what a run before has left half made.
    pub async fn create(&self, name: &str) -> Result<PathBuf, Error> {
        let path = self.path(name);
        if is_bound(&path) {
            return Ok(path);
        }
        let target = path.clone();
        // The thread changes its namespace, and ends with this work.
        if let Err(error) = blocking(move || make(&target)).await.flatten() {
            let _ = fs::remove_file(&path);
            return Err(Error::io("creating network namespace", path)(error));
        }
        Ok(path)
    }

    /// Gives a name to the one that the process `pid` is in.
    pub fn adopt(&self, name: &str, pid: u32) -> Result<(), Error> {
        let path = self.path(name);
        namespace_files::bind(format!("/proc/{pid}/ns/net").as_ref(), &path)
            .map_err(Error::io("mounting", &path))
    }

    /// From now on namespaces have a second name in `directory`, also those that exist.
    pub fn publish_in(&self, directory: &Path) -> Result<(), Error> {
        share_as_iproute2_does(directory).map_err(Error::io("sharing", directory))?;
        self.public.get_or_init(|| directory.to_owned());
        let names = self.names()?;
        names
            .iter()
            .filter(|name| is_bound(&self.path(name)))
            .try_for_each(|name| self.publish(name).map(drop))
    }

    /// Gives it its second name, and returns the path for CNI plugins.
    pub fn publish(&self, name: &str) -> Result<PathBuf, Error> {
        let Some(directory) = self.public.get() else {
            return Ok(self.path(name));
        };
        let path = public_path(directory, name);
        if !is_bound(&path) {
            namespace_files::bind(&self.path(name), &path).map_err(Error::io("mounting", &path))?;
        }
        Ok(path)
    }

    /// Gone already is no error.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        // An earlier agent may have published it.
        let public = self
            .public
            .get()
            .map_or(Path::new(STANDARD_DIRECTORY), PathBuf::as_path);
        for path in [public_path(public, name), self.path(name)] {
            namespace_files::remove(&path).map_err(Error::io("removing", path))?;
        }
        Ok(())
    }

    pub fn names(&self) -> Result<Vec<String>, Error> {
        let listed = if_found(fs::read_dir(&self.directory))
            .map_err(Error::io("listing", &self.directory))?;
        let Some(entries) = listed else {
            return Ok(Vec::new());
        };
        Ok(entries
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect())
    }
}

/// containerd's prefix. `keelson down` knows it too.
fn public_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("cni-{name}"))
}

/// Or else the first `ip netns add` mounts the directory over itself, and the mounts that it covers
/// keep their files for ever.
fn share_as_iproute2_does(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let share = || {
        mount(
            None::<&str>,
            directory,
            None::<&str>,
            MsFlags::MS_SHARED | MsFlags::MS_REC,
            None::<&str>,
        )
    };
    if share().is_err() {
        mount(
            Some(directory),
            directory,
            None::<&str>,
            MsFlags::MS_BIND | MsFlags::MS_REC,
            None::<&str>,
        )?;
        share()?;
    }
    Ok(())
}

fn make(target: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    set_loopback_up()?;
    namespace_files::bind(Path::new("/proc/thread-self/ns/net"), target)
}

/// Two ioctls in the namespace that the thread is in: starting a plugin for it would cost more than
/// the rest.
fn set_loopback_up() -> io::Result<()> {
    use std::os::fd::AsRawFd;

    use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

    let socket = socket(
        AddressFamily::Inet,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        None,
    )?;
    // SAFETY: an ifreq is plain data, for which all zeroes is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, letter) in request.ifr_name.iter_mut().zip(b"lo") {
        *slot = *letter as libc::c_char;
    }
    let flags = libc::IFF_UP | libc::IFF_RUNNING;
    request.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: the descriptor is open, and the request is an ifreq that outlives the call.
    let outcome = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request) };
    if outcome < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}
