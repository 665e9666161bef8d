//! The data directory: which member of which cluster it belongs to, in which layout, and which
//! database is its state.
//!
//! ```text
//! <data-dir>/member.json   format, cluster and member id, the name of the state database in use
//! <data-dir>/log/          the Raft log's journal; log-<n>/ after a recovery
//! <data-dir>/state-<n>/    the replicated state; n grows with each start and each replacement. A second one may be on its way
//! <data-dir>/damaged/      what a repair has replaced, until the member has caught up
//! ```
//! `member.json` is replaced in one step, so a crash leaves the old state in use or the new one,
//! never half of one. A restore writes it last; until then the directory holds
//! `restore-unfinished`, and no member starts on it.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use keelson_files::Durable;
use serde::{Deserialize, Serialize};

use super::{Buffered, Bundled, Error, Result, SledStorage, json_file, state_files};

/// The layout of everything below the data directory. 1 had the log in a database of sled's; 2 knew
/// one name for the log; 3 had each record of the history by itself, and other segments.
const FORMAT: u32 = 4;
const ADVICE: &str = "use the version that wrote it, or save a backup with it (snapshot save) and restore that into an empty directory \
                      (snapshot restore)";
const FILE: &str = "member.json";
const UNFINISHED: &str = "restore-unfinished";
const SET_ASIDE: &str = "damaged";
/// A directory that is a mount point has it.
const LOST_AND_FOUND: &str = "lost+found";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
    pub name: String,
}

#[derive(Clone, Serialize, Deserialize)]
struct Description {
    format: u32,
    #[serde(flatten)]
    identity: Identity,
    state: u64,
    log: u64,
    /// A state that is being received. It may be anything; whoever uses it checks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kept: Option<u64>,
    /// See [`DataDirectory::instance`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instance: Option<u64>,
}

impl Description {
    fn new(identity: &Identity) -> Self {
        let instance = Some(rand::random());
        Self {
            format: FORMAT,
            identity: identity.clone(),
            state: 1,
            log: 0,
            kept: None,
            instance,
        }
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let entries = entries.filter(|entry| !keelson_files::is_draft(entry.file_name()));
    entries.map(|entry| {
        (
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        )
    })
}

/// Returns true if a directory is one of the store's logs or states. Its content is checked too,
/// because other programs have directories named `log`.
fn is_log_or_state((name, path): &(String, PathBuf)) -> bool {
    let (kind, number) = name.split_once('-').unwrap_or((name, "0"));
    let is_own = |file: &str| match kind {
        "log" => file.ends_with(".journal") || ["spare", "synced"].contains(&file),
        _ => file.starts_with("snap.") || ["db", "conf", "blobs"].contains(&file),
    };
    ["log", "state"].contains(&kind)
        && number.parse::<u64>().is_ok()
        && entries(path).all(|(file, _)| is_own(&file))
}

/// The database of the replicated state.
pub type State = Buffered<Bundled<SledStorage>>;

pub(super) fn open(path: &Path, cache: u64) -> Result<State> {
    Buffered::new(Bundled::new(SledStorage::open(path, cache)?)?)
}

pub struct DataDirectory {
    root: PathBuf,
    description: Description,
    /// The newest state that was begun; numbers are not used again while the member runs.
    newest: u64,
}

/// Creates the directory, or closes one that an earlier release or an administrator created, to all
/// other users.
fn make_private(root: &Path) -> std::io::Result<()> {
    Durable.create_directory(root, 0o700)?;
    if let Err(error) = std::fs::set_permissions(root, std::fs::Permissions::from_mode(0o700)) {
        // A volume may belong to another user, and be writable through its group.
        tracing::warn!(directory = %root.display(), %error, "cannot set the data directory's mode to 0700");
    }
    Ok(())
}

impl DataDirectory {
    /// Whose directory it is; nobody's if it is new.
    pub fn identity(root: &Path) -> Result<Option<Identity>> {
        Ok(Self::read(root)?.map(|description| description.identity))
    }

    /// Opens the directory, or makes it for `identity` when it is new. A directory that belongs to
    /// another member, or that is not ours, is refused.
    pub fn open(root: &Path, identity: &Identity) -> Result<Self> {
        let directory = Self::claim(root, identity)?;
        directory.remove_unused();
        // An earlier release writes none, and the member can do without.
        let _ = keelson_files::add_checksum(&root.join(FILE));
        Ok(directory)
    }

    /// The same, but what is in the directory stays as it is.
    pub(crate) fn claim(root: &Path, identity: &Identity) -> Result<Self> {
        make_private(root).map_err(|source| Error::File {
            what: "make",
            path: root.to_owned(),
            source,
        })?;
        let Some(description) = Self::read(root)? else {
            return Self::found(root, identity);
        };
        if description.identity != *identity {
            let theirs = description.identity;
            return Err(Error::Foreign {
                path: root.join(FILE),
                found: format!(
                    "the data of member {} ({:x} of cluster {:x}), but this is {} ({:x} of cluster {:x})",
                    theirs.name,
                    theirs.member_id,
                    theirs.cluster_id,
                    identity.name,
                    identity.member_id,
                    identity.cluster_id
                ),
                advice: "start it under the name that it was made with, or give this member an empty --data-dir",
            });
        }
        Ok(Self::of(root, description))
    }

    fn of(root: &Path, description: Description) -> Self {
        let newest = description.state.max(description.kept.unwrap_or(0));
        Self {
            root: root.to_owned(),
            newest,
            description,
        }
    }

    /// The directory as it is, for work while no member runs on it: nothing is made and nothing is
    /// tidied up.
    pub fn take(root: &Path) -> Result<Option<Self>> {
        Ok(Self::read(root)?.map(|description| Self::of(root, description)))
    }

    pub fn owner(&self) -> &Identity {
        &self.description.identity
    }

    /// Tells this directory from an earlier one of the same member, as when one snapshot is
    /// restored twice. An earlier release has none.
    pub(crate) fn instance(&self) -> Option<u64> {
        self.description.instance
    }

    pub(crate) fn current_state_path(&self) -> PathBuf {
        self.state_path(self.description.state)
    }

    pub(crate) fn is_half_restored(root: &Path) -> bool {
        root.join(UNFINISHED).exists()
    }

    pub(crate) fn has_log_or_state(root: &Path) -> bool {
        entries(root).any(|entry| is_log_or_state(&entry))
    }

    /// A member that has lost its data must not begin anew among somebody else's files.
    pub(crate) fn refuse_foreign_files(root: &Path) -> Result<()> {
        let is_known = |name: &str| {
            [
                FILE,
                "record.json",
                "before-recovery-",
                SET_ASIDE,
                LOST_AND_FOUND,
            ]
            .iter()
            .any(|own| name.starts_with(own))
        };
        match entries(root).find(|entry| !is_log_or_state(entry) && !is_known(&entry.0)) {
            Some((stray, _)) if !root.join(FILE).exists() => Err(Self::foreign_file(root, &stray)),
            _ => Ok(()),
        }
    }

    fn foreign_file(root: &Path, stray: &str) -> Error {
        let found = format!("{stray:?} but no {FILE}");
        Error::Foreign {
            path: root.to_owned(),
            found,
            advice: "give this member an empty --data-dir of its own",
        }
    }

    /// Sets the data of a member that was replaced aside, and makes the directory its
    /// replacement's. The description goes first, so that no member starts on what a crash leaves.
    pub(crate) fn begin_anew(root: &Path, identity: &Identity) -> Result<Self> {
        make_private(root).map_err(|source| Error::File {
            what: "make",
            path: root.to_owned(),
            source,
        })?;
        let data = entries(root).filter(is_log_or_state).map(|(_, path)| path);
        Self::set_aside(root, [root.join(FILE)].into_iter().chain(data).collect())?;
        let directory = Self::of(root, Description::new(identity));
        directory.save()?;
        Ok(directory)
    }

    /// The next start begins with an empty state.
    pub(crate) fn set_state_aside(&self) -> Result<()> {
        Self::set_aside(&self.root, vec![self.current_state_path()])
    }

    pub(crate) fn set_aside_path(root: &Path) -> PathBuf {
        root.join(SET_ASIDE)
    }

    /// Removes them instead if the disk has no room for their replacement beside them. What an
    /// earlier repair has set aside under the same name stays, since its replacement was never
    /// verified.
    fn set_aside(root: &Path, mut paths: Vec<PathBuf>) -> Result<()> {
        paths.retain(|path| path.exists());
        let aside = Self::set_aside_path(root);
        let has_room =
            state_files::has_room(root, paths.iter().map(|path| state_files::size(path)).sum());
        for path in paths {
            let target = aside.join(path.file_name().unwrap_or_default());
            let moved = if has_room && !target.exists() {
                Durable
                    .create_directory(&aside, 0o700)
                    .and_then(|()| Durable.rename(&path, &target))
            } else {
                Durable.remove(&path)
            };
            moved.map_err(|source| Error::File {
                what: "set aside",
                path,
                source,
            })?;
        }
        Ok(())
    }

    /// A directory for a member that is restored; it is nobody's until
    /// [`finish_restore`](Self::finish_restore). What a restore that was cut short left is removed,
    /// anything else is refused.
    pub fn begin_restore(root: &Path, identity: &Identity) -> Result<Self> {
        let failed = |what| {
            move |source| Error::File {
                what,
                path: root.to_owned(),
                source,
            }
        };
        make_private(root).map_err(failed("make"))?;
        let is_unfinished = root.join(UNFINISHED).exists() && !root.join(FILE).exists();
        for entry in std::fs::read_dir(root).map_err(failed("read"))? {
            let entry = entry.map_err(failed("read"))?;
            if entry.file_name() == LOST_AND_FOUND {
                continue;
            }
            if !is_unfinished && !keelson_files::is_draft(entry.file_name()) {
                return Err(Error::Foreign {
                    path: root.to_owned(),
                    found: format!("{:?} already", entry.file_name()),
                    advice: "a restore needs an empty directory: move this one away, or name another --data-dir",
                });
            }
            if entry.file_name() != UNFINISHED {
                let removed = match entry.file_type() {
                    Ok(kind) if kind.is_dir() => std::fs::remove_dir_all(entry.path()),
                    _ => std::fs::remove_file(entry.path()),
                };
                removed.map_err(failed("empty"))?;
            }
        }
        Durable
            .write(&root.join(UNFINISHED), b"", 0o600)
            .map_err(failed("write into"))?;
        let description = Description::new(identity);
        Ok(Self::of(root, description))
    }

    /// The member may start. State and log must have been synced.
    pub fn finish_restore(self) -> Result<()> {
        self.save()?;
        let path = self.root.join(UNFINISHED);
        Durable.remove(&path).map_err(|source| Error::File {
            what: "remove",
            path,
            source,
        })
    }

    /// Atomically turns the directory into that of another member, with the newest state that was
    /// begun and the next log. Both must have been synced. The previous state and log are kept in a
    /// folder beside them, whose path is returned.
    pub fn become_another(mut self, identity: Identity) -> Result<PathBuf> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::File {
                what: "keep the old state in",
                path,
                source,
            }
        };
        let (old_state, old_log) = (self.state_path(self.description.state), self.log_path());
        let kept = self
            .root
            .join(format!("before-recovery-{}", self.description.state));
        json_file::write(&kept.join(FILE), &self.description)?;
        self.description.identity = identity;
        self.description.state = self.newest;
        self.description.kept = None;
        self.description.log += 1;
        self.save()?;
        for old in [old_state, old_log] {
            if let Some(name) = old.file_name().filter(|_| old.exists()) {
                Durable
                    .rename(&old, &kept.join(name))
                    .map_err(failed(&kept))?;
            }
        }
        Ok(kept)
    }

    /// Where the log goes that takes the place of this one; nothing is there.
    pub fn next_log_path(&self) -> Result<PathBuf> {
        let path = self.root.join(format!("log-{}", self.description.log + 1));
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::File {
                what: "remove",
                path,
                source: error,
            }),
            _ => Ok(path),
        }
    }

    fn read(root: &Path) -> Result<Option<Description>> {
        let file = root.join(FILE);
        let Some(value) = json_file::read(&file)? else {
            return Ok(None);
        };
        if value["format"].is_u64() && value["format"] != FORMAT {
            return Err(Error::Foreign {
                path: file,
                found: format!("format {}", value["format"]),
                advice: ADVICE,
            });
        }
        serde_json::from_value(value)
            .map(Some)
            .map_err(|_| Error::Damaged {
                path: file,
                what: "it describes no member",
            })
    }

    fn found(root: &Path, identity: &Identity) -> Result<Self> {
        if root.join(UNFINISHED).exists() {
            return Err(Error::Foreign {
                path: root.to_owned(),
                found: "a restore that was cut short".to_owned(),
                advice: "run the restore again: it starts over",
            });
        }
        // A crash during the very first start can leave the file's draft, and a new file system has
        // its own directory.
        if let Some((stray, _)) =
            entries(root).find(|(name, _)| !name.starts_with(FILE) && name != LOST_AND_FOUND)
        {
            return Err(Self::foreign_file(root, &stray));
        }
        let description = Description::new(identity);
        let directory = Self::of(root, description);
        directory.save()?;
        Ok(directory)
    }

    pub fn log_path(&self) -> PathBuf {
        match self.description.log {
            0 => self.root.join("log"),
            number => self.root.join(format!("log-{number}")),
        }
    }

    pub fn open_state(&self, cache: u64) -> Result<State> {
        open(&self.state_path(self.description.state), cache)
    }

    /// An empty database beside the one in use, and its number.
    pub fn begin_state(&mut self, cache: u64) -> Result<(u64, State)> {
        let number = self.next_state()?;
        Ok((number, open(&self.state_path(number), cache)?))
    }

    /// The number of a state that does not exist.
    pub(super) fn next_state(&mut self) -> Result<u64> {
        let number = self.newest + 1;
        let path = self.state_path(number);
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(Error::File {
                    what: "remove",
                    path,
                    source: error,
                });
            }
            _ => {}
        }
        self.newest = number;
        Ok(number)
    }

    /// From now on this state is the state. It must have been synced.
    pub fn adopt_state(&mut self, number: u64) -> Result<()> {
        let old = self.description.clone();
        self.description.state = number;
        self.description.kept.take_if(|kept| *kept == number);
        self.save_or(&old)?;
        remove_state(&self.state_path(old.state));
        Ok(())
    }

    /// From now on a restart leaves this state alone. It must have been begun.
    pub fn keep_state(&mut self, number: u64) -> Result<()> {
        let old = self.description.clone();
        self.description.kept = Some(number);
        self.save_or(&old)
    }

    /// The state that was kept before this directory was opened, once, and its number. Should it be
    /// damaged in a way that ends this process, the next one does not open it again.
    pub fn take_kept_state(&mut self, cache: u64) -> Result<Option<(u64, State)>> {
        let old = self.description.clone();
        let Some(number) = self.description.kept.take() else {
            return Ok(None);
        };
        self.save_or(&old)?;
        let path = self.state_path(number);
        if !path.is_dir() {
            return Ok(None);
        }
        match open(&path, cache) {
            Ok(state) => Ok(Some((number, state))),
            Err(error) => {
                remove_state(&path);
                Err(error)
            }
        }
    }

    /// Saves the description, or takes the old one back.
    fn save_or(&mut self, old: &Description) -> Result<()> {
        self.save().inspect_err(|_| self.description = old.clone())
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn state_path(&self, number: u64) -> PathBuf {
        self.root.join(format!("state-{number}"))
    }

    fn save(&self) -> Result<()> {
        json_file::write(&self.root.join(FILE), &self.description)
    }

    /// Old states, and those that a crash left half made, but for the one that is kept.
    fn remove_unused(&self) {
        // If the state in use is missing, one of the others may be what is left of the data.
        if !self.current_state_path().exists() {
            return;
        }
        let Ok(entries) = std::fs::read_dir(&self.root) else {
            return;
        };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let number = name
                .strip_prefix("state-")
                .and_then(|number| number.parse::<u64>().ok());
            let is_needed = |number: &u64| {
                [Some(self.description.state), self.description.kept].contains(&Some(*number))
            };
            if let Some(number) = number.filter(|number| !is_needed(number)) {
                remove_state(&self.state_path(number));
            }
        }
    }
}

/// Whoever still reads it keeps its open files.
pub(super) fn remove_state(path: &Path) {
    if let Err(error) = keelson_files::Volatile.remove(path) {
        tracing::warn!(%error, state = %path.display(), "cannot remove an unused state");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Batch, Storage};

    fn identity(member_id: u64) -> Identity {
        Identity {
            cluster_id: 7,
            member_id,
            name: format!("m{member_id}"),
        }
    }

    #[test]
    fn a_directory_is_taken_up_again_by_its_member_alone() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = DataDirectory::open(root.path(), &identity(1)).expect("a new one");
        drop(directory);
        DataDirectory::open(root.path(), &identity(1)).expect("the same");
        let error = DataDirectory::open(root.path(), &identity(2))
            .err()
            .expect("another member");
        assert!(
            error
                .to_string()
                .contains("the data of member m1 (1 of cluster 7)"),
            "{error}"
        );
    }

    #[test]
    fn foreign_and_future_data_is_refused() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(root.path().join("notes.txt"), "mine").expect("written");
        let error = DataDirectory::open(root.path(), &identity(1))
            .err()
            .expect("not ours");
        assert!(error.to_string().contains("notes.txt"), "{error}");

        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(
            root.path().join(FILE),
            r#"{"format":5,"cluster_id":7,"member_id":1,"state":1}"#,
        )
        .expect("written");
        let error = DataDirectory::open(root.path(), &identity(1))
            .err()
            .expect("from the future");
        assert!(error.to_string().contains("format 5"), "{error}");
    }

    #[test]
    fn a_state_is_replaced_as_a_whole() {
        let root = tempfile::tempdir().expect("a directory");
        let mut directory = DataDirectory::open(root.path(), &identity(1)).expect("a new one");
        let old = directory.open_state(1 << 20).expect("the state");
        let mut batch = Batch::default();
        batch.put(*b"key", &b"old"[..]);
        old.write(batch).expect("written");
        let (stale, _) = directory
            .begin_state(1 << 20)
            .expect("one that is given up");
        let (number, next) = directory.begin_state(1 << 20).expect("the next");
        let mut batch = Batch::default();
        batch.put(*b"key", &b"new"[..]);
        next.write(batch).expect("written");
        next.sync().expect("synced");
        directory.adopt_state(number).expect("adopted");
        assert!(
            root.path().join(format!("state-{stale}")).exists(),
            "somebody may still fill it"
        );
        remove_state(&directory.state_path(stale));
        assert_eq!(
            old.get(b"key").expect("still readable").as_deref(),
            Some(&b"old"[..])
        );
        drop((old, next));
        let directory = DataDirectory::open(root.path(), &identity(1)).expect("again");
        let state = directory.open_state(1 << 20).expect("the state");
        assert_eq!(
            state.get(b"key").expect("read").as_deref(),
            Some(&b"new"[..])
        );
        assert!(!root.path().join("state-1").exists());
    }
}
