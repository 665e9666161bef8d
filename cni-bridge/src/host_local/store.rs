//! The files that say whose an address is.
//!
//! They are not synced: no pod outlives a power cut. One that the cut has left without an owner is
//! dropped, since no DEL would find it.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use keelson_files::Volatile;
use nix::fcntl::{Flock, FlockArg};

use crate::protocol::{Attachment, Error};

/// Holds the network's lock as long as it lives.
pub struct Store {
    directory: PathBuf,
    _lock: Flock<File>,
}

const LOCK: &str = "lock";
const LAST_PREFIX: &str = "last_reserved_ip.";

fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let text = format!("{action} {}", path.display());
    move |error| Error::io(format!("{text}: {error}"))
}

impl Store {
    pub fn open(data_dir: &Path, network: &str) -> Result<Self, Error> {
        let directory = data_dir.join(network);
        fs::create_dir_all(&directory).map_err(failed("creating", &directory))?;
        let path = directory.join(LOCK);
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(failed("opening", &path))?;
        let lock = Flock::lock(file, FlockArg::LockExclusive)
            .map_err(|(_, errno)| Error::io(format!("locking {}: {errno}", path.display())))?;
        Ok(Store {
            directory,
            _lock: lock,
        })
    }

    /// False where somebody has it.
    pub fn reserve(&self, address: IpAddr, owner: &Attachment) -> Result<bool, Error> {
        if self.is_reserved(address) {
            return Ok(false);
        }
        let path = self.directory.join(address.to_string());
        let content = format!("{}\r\n{}", owner.container_id, owner.ifname);
        Volatile
            .write(&path, content.as_bytes(), 0o644)
            .map_err(failed("writing", &path))?;
        Ok(true)
    }

    pub fn set_last_reserved(&self, set: usize, address: IpAddr) -> Result<(), Error> {
        let last = self.directory.join(format!("{LAST_PREFIX}{set}"));
        keelson_files::overwrite(&last, address.to_string()).map_err(failed("writing", &last))
    }

    pub fn is_reserved(&self, address: IpAddr) -> bool {
        self.directory.join(address.to_string()).exists()
    }

    pub fn last_reserved(&self, set: usize) -> Option<IpAddr> {
        fs::read_to_string(self.directory.join(format!("{LAST_PREFIX}{set}")))
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    pub fn owned_by(&self, owner: &Attachment) -> Result<Vec<IpAddr>, Error> {
        Ok(self
            .entries()?
            .into_iter()
            .filter(|(_, found)| is_owner(found, owner))
            .map(|(address, _)| address)
            .collect())
    }

    /// Frees the owner's addresses. `added` is the result of its ADD, if known: while that is
    /// right, no other file has to be read.
    pub fn release(&self, owner: &Attachment, added: &[IpAddr]) -> Result<usize, Error> {
        let is_owned = |address: &IpAddr| matches!(self.owner_of(*address), Ok(Some(found)) if is_owner(&found, owner));
        if added.is_empty() || !added.iter().all(is_owned) {
            return self.release_where(|found| is_owner(found, owner));
        }
        added
            .iter()
            .try_for_each(|address| self.free(*address))
            .map(|()| added.len())
    }

    pub fn free(&self, address: IpAddr) -> Result<(), Error> {
        let path = self.directory.join(address.to_string());
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("removing", &path)(error))
            }
            _ => Ok(()),
        }
    }

    pub fn release_where(&self, chosen: impl Fn(&Attachment) -> bool) -> Result<usize, Error> {
        let mut released = 0;
        for (address, attachment) in self.entries()? {
            if chosen(&attachment) {
                self.free(address)?;
                released += 1;
            }
        }
        Ok(released)
    }

    /// A range has as many as its size; the walk is bounded by what was given out.
    fn entries(&self) -> Result<Vec<(IpAddr, Attachment)>, Error> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(failed("listing", &self.directory))? {
            let entry = entry.map_err(failed("listing", &self.directory))?;
            let Some(address) = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<IpAddr>().ok())
            else {
                continue;
            };
            match self.owner_of(address)? {
                Some(owner) => entries.push((address, owner)),
                None => self.free(address)?,
            }
        }
        Ok(entries)
    }

    /// Returns `None` if the address has no file, or a damaged one.
    fn owner_of(&self, address: IpAddr) -> Result<Option<Attachment>, Error> {
        let path = self.directory.join(address.to_string());
        let content = match keelson_files::read(&path) {
            Ok(content) => String::from_utf8(content).unwrap_or_default(),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidData | io::ErrorKind::NotFound
                ) =>
            {
                String::new()
            }
            Err(error) => return Err(failed("reading", &path)(error)),
        };
        let mut lines = content.lines();
        let container_id = lines.next().unwrap_or_default().trim().to_string();
        let ifname = lines.next().unwrap_or_default().trim().to_string();
        Ok(
            (!content.is_empty() && !content.contains('\0')).then_some(Attachment {
                container_id,
                ifname,
            }),
        )
    }
}

/// Stores from before CNI 0.7 hold no interface name.
fn is_owner(found: &Attachment, owner: &Attachment) -> bool {
    found.container_id == owner.container_id
        && (found.ifname.is_empty() || found.ifname == owner.ifname)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attachment(id: &str, ifname: &str) -> Attachment {
        Attachment {
            container_id: id.into(),
            ifname: ifname.into(),
        }
    }

    #[test]
    fn an_address_has_one_owner_until_it_is_released() {
        let directory = tempfile::tempdir().expect("directory");
        let store = Store::open(directory.path(), "net").expect("store");
        let address: IpAddr = "10.0.0.2".parse().expect("address");
        assert!(
            store
                .reserve(address, &attachment("a", "eth0"))
                .expect("reserve")
        );
        assert!(
            !store
                .reserve(address, &attachment("b", "eth0"))
                .expect("reserve")
        );
        assert_eq!(store.last_reserved(0), None);
        store.set_last_reserved(0, address).expect("write");
        assert_eq!(store.last_reserved(0), Some(address));
        assert_eq!(
            store
                .release(&attachment("a", "eth1"), &[address])
                .expect("release"),
            0
        );
        // This cannot be read, and need not be.
        fs::create_dir(directory.path().join("net/10.0.0.9")).expect("directory");
        assert_eq!(
            store
                .release(&attachment("a", "eth0"), &[address])
                .expect("release"),
            1
        );
        assert!(
            store
                .reserve(address, &attachment("b", "eth0"))
                .expect("reserve")
        );
    }

    #[test]
    fn what_a_power_cut_has_left_without_an_owner_is_free_again() {
        let directory = tempfile::tempdir().expect("directory");
        let store = Store::open(directory.path(), "net").expect("store");
        let torn: [(&str, &[u8]); 3] = [
            ("10.0.0.2", b""),
            ("10.0.0.3", &[0; 70]),
            ("10.0.0.4", b"\xff\r\neth0"),
        ];
        for (address, content) in torn {
            fs::write(directory.path().join("net").join(address), content).expect("write");
        }
        assert!(
            store
                .owned_by(&attachment("new", "eth0"))
                .expect("list")
                .is_empty()
        );
        assert!(
            torn.iter()
                .all(|(address, _)| !store.is_reserved(address.parse().expect("an address")))
        );
    }

    #[test]
    fn files_of_upstream_are_understood() {
        let directory = tempfile::tempdir().expect("directory");
        let store = Store::open(directory.path(), "net").expect("store");
        fs::write(directory.path().join("net/10.0.0.7"), "old\r\neth0").expect("write");
        fs::write(directory.path().join("net/10.0.0.8"), "older").expect("write");
        assert_eq!(
            store
                .owned_by(&attachment("old", "eth0"))
                .expect("list")
                .len(),
            1
        );
        assert_eq!(
            store
                .release(&attachment("older", "eth0"), &[])
                .expect("release"),
            1
        );
    }
}
