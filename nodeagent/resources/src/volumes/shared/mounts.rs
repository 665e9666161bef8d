//! The node's mounts of shared volumes. It has one for each start of a server, to which its pods
//! link.
//!
//! They are hard mounts, so that an outage delays I/O and fails none. Nothing here looks into one,
//! since that may hang.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_files::Volatile;
use nix::fcntl::{OFlag, open};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::Mode;
use nodeagent_host::network::address_table;
use nodeagent_host::untrusted::{
    self, FILE_SYSTEM_TIMEOUT, await_response, blocking_within, if_found,
};

use super::filter;
use crate::volumes::directories::Directories;
use crate::volumes::nfs;

/// A server that takes longer for a statfs(2) is suspected to be gone.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const MOUNT_TIMEOUT_SECONDS: u32 = 25;
/// With `CONFIG_NFS_LOCALIO`, a client writes to the files of a server on the same machine
/// directly, so a pause that drops packets would not stop it. The kernel reads this parameter at
/// each request (fs/nfs/localio.c), and has it once its NFS client is loaded.
const LOCALIO_ENABLED: &str = "/sys/module/nfs/parameters/localio_enabled";

/// The directory of all mounts.
#[derive(Clone)]
pub struct Mounts(PathBuf);

#[derive(Clone, Debug, PartialEq)]
pub struct Mount {
    directory: PathBuf,
    pub volume: String,
    pub server: SocketAddr,
}

impl Mounts {
    pub fn new(runtime_directory: &Path) -> Mounts {
        Mounts(runtime_directory.join(super::DIRECTORY).join("mounts"))
    }

    pub fn of(&self, volume: &str, server: SocketAddr) -> Mount {
        Mount {
            directory: self.0.join(format!("{volume}@{server}")),
            volume: volume.to_owned(),
            server,
        }
    }

    /// Returns the mount whose [`Mount::path`] this is, if it is one.
    pub fn at(&self, path: &Path) -> Option<Mount> {
        let (volume, server) = path.parent()?.file_name()?.to_str()?.split_once('@')?;
        Some(self.of(volume, server.parse().ok()?)).filter(|mount| mount.path() == path)
    }

    pub fn all(&self) -> io::Result<Vec<Mount>> {
        let entries = if_found(std::fs::read_dir(&self.0))?.into_iter().flatten();
        Ok(entries
            .flatten()
            .filter_map(|entry| self.at(&entry.path().join("root")))
            .collect())
    }

    /// Makes the [filter] cover the servers of all mounts. `subnets` are those of the node's pods.
    /// Blocks.
    pub fn protect(&self, subnets: &[ipnet::IpNet]) -> io::Result<()> {
        type Installed = (BTreeSet<IpAddr>, Vec<ipnet::IpNet>);
        static INSTALLED: parking_lot::Mutex<Option<Installed>> = parking_lot::Mutex::new(None);
        if subnets.is_empty() {
            return Err(io::Error::other("the node's pod CIDR is not known yet"));
        }
        let mut installed = INSTALLED.lock();
        let wanted = (
            self.all()?.iter().map(|mount| mount.server.ip()).collect(),
            subnets.to_vec(),
        );
        let has_changed = installed.take().as_ref() != Some(&wanted);
        address_table::install(
            filter::NAMES,
            &wanted.0,
            has_changed,
            |batch, table, version, servers| {
                filter::add_chains(subnets, batch, table, version, servers)
            },
        )
        .map_err(|error| {
            io::Error::other(format!("cannot keep pods from the NFS servers: {error}"))
        })?;
        *installed = Some(wanted);
        Ok(())
    }

    /// Mounts the volume unless it is mounted. `flags` are those of mount(2). `announce` is called
    /// as soon as [`Mounts::all`] lists a new mount, also if the caller has stopped waiting.
    pub async fn ensure(
        &self,
        wanted: &Mount,
        flags: u32,
        subnets: Vec<ipnet::IpNet>,
        announce: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let mounts = self.clone();
        let ensure = move |wanted: &Mount| {
            if wanted.device()?.is_none() {
                wanted.remove_directory()?;
                Volatile.create_directory(&wanted.path(), 0o700)?;
                announce();
                mounts.protect(&subnets)?;
                wanted.mount()?;
            }
            wanted.require_usable()?;
            if std::fs::read_to_string(LOCALIO_ENABLED).is_ok_and(|value| value.trim() == "Y") {
                keelson_files::overwrite(Path::new(LOCALIO_ENABLED), "N").map_err(|error| {
                    io::Error::other(format!("cannot write N to {LOCALIO_ENABLED}: {error}"))
                })?;
            }
            let flags = MsFlags::from_bits_retain(flags.into()) | MsFlags::MS_NODEV;
            Ok(mount(
                None::<&str>,
                &wanted.path(),
                None::<&str>,
                flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND,
                None::<&str>,
            )?)
        };
        wanted.exclusively(ensure).await
    }
}

impl Mount {
    pub fn path(&self) -> PathBuf {
        self.directory.join("root")
    }

    fn mount(&self) -> io::Result<()> {
        let (address, port) = (self.server.ip(), self.server.port());
        let protocol = if address.is_ipv6() { "tcp6" } else { "tcp" };
        let options = [format!(
            "vers=4.2,hard,sec=sys,proto={protocol},addr={address},port={port}"
        )];
        // With these options the kernel needs no help from mount.nfs(8), which the machine may
        // lack.
        let mut arguments = vec!["-i".to_owned()];
        arguments.extend(nfs::arguments(
            &self.path(),
            &address.to_string(),
            "/",
            false,
            &options,
        ));
        nfs::run_mount(&arguments, MOUNT_TIMEOUT_SECONDS).map_err(io::Error::other)
    }

    /// Runs `work` when no other change of this mount is under way.
    async fn exclusively(
        &self,
        work: impl FnOnce(&Mount) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (own, key) = (
            self.clone(),
            format!("the NFS server of {} at {}", self.volume, self.server),
        );
        blocking_within(&key, FILE_SYSTEM_TIMEOUT, move || work(&own)).await?
    }

    /// Returns its device as `MAJOR:MINOR`, or `None` if it is not mounted. Blocks.
    fn device(&self) -> io::Result<Option<String>> {
        let Some(directory) = if_found(self.directory.canonicalize())? else {
            return Ok(None);
        };
        let point = directory.join("root");
        Ok(keelson_files::mounts::read()?
            .into_iter()
            .find(|mount| mount.point == point)
            .map(|mount| mount.device))
    }

    pub fn is_aborted(&self) -> bool {
        self.directory.join("aborted").exists()
    }

    /// Fails unless it is mounted, and has not been aborted. Blocks.
    pub fn require_usable(&self) -> io::Result<()> {
        let is_usable = self.device()?.is_some() && !self.is_aborted();
        if is_usable {
            Ok(())
        } else {
            Err(io::Error::other("an earlier mount is still being removed"))
        }
    }

    /// Makes `link` a symlink to the mount, which then stays.
    pub async fn link(&self, link: PathBuf) -> io::Result<()> {
        self.exclusively(move |own| {
            own.require_usable()
                .and_then(|()| replace_link(&link, &own.path()))
        })
        .await
    }

    /// Makes `link` lead nowhere. It is not removed, because a container would then get an empty
    /// directory in its place.
    pub fn unlink(&self, link: &Path) -> io::Result<()> {
        replace_link(link, &self.directory.with_file_name("none"))
    }

    /// Returns the UIDs of the pods that link to it. Blocks.
    pub fn users(&self, directories: &Directories) -> io::Result<Vec<String>> {
        directories.users_of(&self.path())
    }

    pub async fn responds(&self) -> bool {
        await_response(&self.path(), RESPONSE_TIMEOUT).await.is_ok()
    }

    /// Returns a descriptor that keeps the mount busy. Opening it sends no request.
    fn pin(&self) -> io::Result<OwnedFd> {
        Ok(open(
            &self.path(),
            OFlag::O_PATH | OFlag::O_CLOEXEC,
            Mode::empty(),
        )?)
    }

    /// Makes the requests that are under way fail with EIO, for all pods of the node. Later ones
    /// are sent as usual.
    pub async fn fail_requests(&self) -> io::Result<()> {
        self.exclusively(|own| {
            let _busy = own.pin()?;
            // A forced unmount fails the requests first, and only then finds the mount busy.
            let _ = umount2(&own.path(), MntFlags::MNT_FORCE);
            Ok(())
        })
        .await
    }

    /// Gives the mount up for good. Before Linux 6.5 it only notes that, so the caller has to go on
    /// with [`Mount::fail_requests`].
    pub async fn abort(&self) -> io::Result<()> {
        self.exclusively(Mount::shut_down).await
    }

    fn shut_down(&self) -> io::Result<()> {
        let Some(device) = self.device()? else {
            return Ok(());
        };
        Volatile.write(&self.directory.join("aborted"), b"", 0o600)?;
        if_found(keelson_files::overwrite(
            format!("/sys/fs/nfs/{device}/shutdown"),
            "1",
        ))
        .map(drop)
    }

    /// Removes it if no pod links to it, or if it is not mounted.
    pub async fn release_if_unused(&self, directories: &Directories) -> io::Result<()> {
        let is_needed = |own: &Mount, directories: &Directories| -> io::Result<bool> {
            Ok(!own.users(directories)?.is_empty() && own.device()?.is_some())
        };
        let (own, all) = (self.clone(), directories.clone());
        if untrusted::blocking(move || is_needed(&own, &all)).await?? {
            return Ok(());
        }
        // An unmount says goodbye to the server, and would wait for minutes for one that is gone.
        let (is_silent, directories) = (!self.responds().await, directories.clone());
        self.exclusively(move |own| {
            if is_needed(own, &directories)? {
                return Ok(());
            }
            if is_silent {
                own.shut_down()?;
            }
            if own.device()?.is_some() {
                umount2(&own.path(), MntFlags::MNT_DETACH)?;
            }
            own.remove_directory()
        })
        .await
    }

    fn remove_directory(&self) -> io::Result<()> {
        // This fails for a mount point, through which the recursive removal would erase the volume.
        if_found(std::fs::remove_dir(self.path()))?;
        Volatile.remove(&self.directory)
    }
}

fn replace_link(link: &Path, target: &Path) -> io::Result<()> {
    // No volume's name has a dot.
    let fresh = link.with_extension("new");
    link.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    if_found(std::fs::remove_file(&fresh))?;
    std::os::unix::fs::symlink(target, &fresh)?;
    Volatile.rename(&fresh, link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_mount_stays_while_a_pod_links_to_it_and_an_aborted_one_gets_no_pod() -> io::Result<()>
    {
        let root = tempfile::tempdir()?;
        let (mounts, directories) = (Mounts::new(root.path()), Directories::new(root.path(), "a"));
        let own = mounts.of("pvc-1", "[fd00::7]:2049".parse().expect("an address"));
        let [link, late] = ["1", "2"].map(|uid| {
            root.path()
                .join(format!("pods/{uid}/volumes/keelson.dev~claim/data"))
        });
        std::fs::create_dir_all(own.path())?;
        own.link(link.clone())
            .await
            .expect_err("it is an empty directory");

        mount(
            Some("test"),
            &own.path(),
            Some("tmpfs"),
            MsFlags::empty(),
            None::<&str>,
        )?;
        own.link(link.clone()).await?;
        own.abort().await?;
        own.fail_requests().await?;
        own.link(late).await.expect_err("it is aborted");
        own.release_if_unused(&directories).await?;
        assert_eq!(
            (own.users(&directories)?, mounts.all()?),
            (vec!["1".to_owned()], vec![own.clone()])
        );
        assert_eq!(mounts.at(&std::fs::read_link(&link)?).as_ref(), Some(&own));

        own.unlink(&link)?;
        own.release_if_unused(&directories).await?;
        assert_eq!(
            (mounts.all()?, link.is_symlink(), link.exists()),
            (vec![], true, false)
        );
        Ok(())
    }
}
