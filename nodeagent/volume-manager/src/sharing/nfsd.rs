//! The kernel's NFS server, of which each network namespace has its own. All functions block.
//!
//! The server is controlled through the files of nfsd(7). The kernel would ask rpc.mountd about
//! each client and export, unless its caches have the entries already. This module writes entries
//! that never expire, so no process is needed.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use keelson_files::Volatile;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nodeagent_host::untrusted::if_found;
use nodeagent_volumes::kernel::in_network;

/// The name under which the caches know all admitted clients.
const DOMAIN: &str = "nodes";
/// The expiry time of an entry that never expires, as exportfs(8) writes it. Before Linux 6.4, a
/// later time cannot be parsed.
const NEVER: i32 = i32::MAX;
const THREADS: u32 = 8;
/// The NFSv4 lease time. A client that has been silent for this long loses its locks to a client
/// that asks for them.
const LEASE_SECONDS: u32 = 30;
/// The NFSv4 grace period, at the minimum that the kernel accepts. No client has anything to
/// reclaim, but only nfsdcld(8) could end the period sooner.
const GRACE_SECONDS: u32 = 10;
/// The flags of an export in linux/nfsd/export.h. Without others it is writable, synchronous, and
/// open only to privileged ports.
const NO_SUBTREE_CHECK: u32 = 0x400;
const FSID: u32 = 0x2000;

pub struct Nfsd {
    /// The directory on which the server's control files are mounted.
    control: PathBuf,
}

pub struct Export<'a> {
    pub path: &'a Path,
    /// True if the export is a file system of its own. If not, the server checks that each file
    /// handle leads into the directory, since a client could make one up.
    pub has_own_file_system: bool,
}

impl Nfsd {
    /// Returns the handle of the server that keeps its files in `directory`.
    pub fn new(directory: &Path) -> Nfsd {
        Nfsd {
            control: directory.join("control"),
        }
    }

    /// Starts a server that admits nobody yet. Clients tell servers apart by `name`.
    pub fn start(
        &self,
        namespace: &Path,
        name: &str,
        port: u16,
        export: &Export<'_>,
    ) -> io::Result<()> {
        Volatile.create_directory(&self.control, 0o700)?;
        in_network(namespace, || {
            mount(
                Some("nfsd"),
                &self.control,
                Some("nfsd"),
                MsFlags::empty(),
                None::<&str>,
            )?;
            entries(export)
                .iter()
                .try_for_each(|(cache, entry)| write_entry(cache, entry))?;
            // The thread must not find the machine's rpcbind, whose entries for the machine's own
            // server the kernel would remove.
            unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWUTS)?;
            nix::unistd::chroot(&self.control)?;
            nix::unistd::sethostname(name)?;
            [
                ("/versions", "-2 -3 +4 -4.0 +4.1 +4.2".to_owned()),
                ("/nfsv4leasetime", LEASE_SECONDS.to_string()),
                ("/nfsv4gracetime", GRACE_SECONDS.to_string()),
                ("/portlist", format!("tcp {port}")),
                ("/threads", THREADS.to_string()),
            ]
            .iter()
            .try_for_each(|(file, text)| write(Path::new(file), text))
        })
    }

    pub fn is_running(&self) -> bool {
        std::fs::read_to_string(self.control.join("threads"))
            .is_ok_and(|threads| threads.trim() != "0")
    }

    /// Stops the server. Returns when its threads have ended, and it has released the export.
    pub fn stop(&self) -> io::Result<()> {
        let threads = self.control.join("threads");
        if threads.exists() {
            write(&threads, "0")?;
            umount2(&self.control, MntFlags::MNT_DETACH)?;
        }
        if_found(std::fs::remove_dir(&self.control)).map(drop)
    }
}

/// Admits these addresses to the server in the namespace, and no other. A client that loses its
/// access gets errors at once.
pub fn admit(namespace: &Path, wanted: &BTreeSet<IpAddr>) -> io::Result<()> {
    in_network(namespace, || {
        let present = admitted(&std::fs::read_to_string(cache_file(
            "auth.unix.ip",
            "content",
        ))?);
        let denials = present
            .difference(wanted)
            .map(|address| format!("nfsd {address} {NEVER}"));
        let admissions = wanted
            .difference(&present)
            .map(|address| format!("nfsd {address} {NEVER} {DOMAIN}"));
        denials
            .chain(admissions)
            .try_for_each(|entry| write_entry("auth.unix.ip", &entry))
    })
}

/// Returns the admitted addresses from the content of the kernel's client cache, in which denied
/// clients stand behind a `#`.
fn admitted(content: &str) -> BTreeSet<IpAddr> {
    content
        .lines()
        .filter_map(|line| {
            line.strip_prefix("nfsd ")?
                .strip_suffix(DOMAIN)?
                .trim()
                .parse()
                .ok()
        })
        .collect()
}

/// Returns the entries that make the export the server's root, each with its cache.
fn entries(export: &Export<'_>) -> [(&'static str, String); 3] {
    let path = format!("\\x{}", hex::encode(export.path.as_os_str().as_bytes()));
    let flags = if export.has_own_file_system {
        FSID | NO_SUBTREE_CHECK
    } else {
        FSID
    };
    [
        // A domain exists only once a client has been put into it, so this entry adds 0.0.0.0, from
        // which no packet comes.
        ("auth.unix.ip", format!("nfsd 0.0.0.0 {NEVER} {DOMAIN}")),
        (
            "nfsd.export",
            format!("{DOMAIN} {path} {NEVER} {flags} 65534 65534 0"),
        ),
        ("nfsd.fh", format!("{DOMAIN} 1 \\x00000000 {NEVER} {path}")),
    ]
}

fn cache_file(cache: &str, file: &str) -> PathBuf {
    Path::new("/proc/thread-self/net/rpc")
        .join(cache)
        .join(file)
}

fn write_entry(cache: &str, entry: &str) -> io::Result<()> {
    write(&cache_file(cache, "channel"), entry)
}

fn write(file: &Path, line: &str) -> io::Result<()> {
    keelson_files::overwrite(file, format!("{line}\n")).map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot write {}: {error}", file.display()),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_client_is_not_taken_for_an_admitted_one() {
        let content = "#class IP domain\nnfsd 10.244.1.1 nodes\n# nfsd 10.244.2.1 -no-domain-\n\
            nfsd fd00:0003:0000:0000:0000:0000:0000:0001 nodes\n";
        let found = Vec::from_iter(admitted(content).iter().map(IpAddr::to_string));
        assert_eq!(found, ["10.244.1.1", "fd00:3::1"]);
    }

    #[test]
    fn a_directory_among_others_is_exported_with_subtree_checks_and_its_path_stays_one_word() {
        let export = |has_own_file_system| {
            entries(&Export {
                path: Path::new("/a b"),
                has_own_file_system,
            })[1]
                .1
                .clone()
        };
        assert_eq!(
            export(false),
            r"nodes \x2f612062 2147483647 8192 65534 65534 0"
        );
        assert_eq!(
            export(true),
            r"nodes \x2f612062 2147483647 9216 65534 65534 0"
        );
    }
}
