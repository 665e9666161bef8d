//! The databases in a data directory: how the one in use is opened, and how another takes its
//! place.

use std::fs::File;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::sled_storage::LOCK_TIMEOUT;
use super::state_files::{self, Lock};
use super::{DataDirectory, Error, Identity, NextState, Result, States, Storage, directory};

/// The states of a data directory, each with as much cache.
pub struct StateDirectory {
    directory: DataDirectory,
    cache: u64,
    /// sled's lock on the state in use, while this process works on a copy of it.
    lock: Option<File>,
}

impl StateDirectory {
    pub fn new(directory: DataDirectory, cache: u64) -> Self {
        Self {
            directory,
            cache,
            lock: None,
        }
    }

    /// Waits until no other process uses the state of `directory`, and keeps others from it.
    pub(crate) fn lock(mut directory: DataDirectory, cache: u64) -> Result<Self> {
        let (root, started) = (directory.root().to_owned(), Instant::now());
        loop {
            let path = directory.current_state_path();
            let lock = state_files::try_lock(&path)?;
            // Whoever had the lock may have gone on to another state.
            directory = DataDirectory::take(&root)?.unwrap_or(directory);
            match lock {
                Lock::Taken(lock) if directory.current_state_path() == path => {
                    return Ok(Self {
                        directory,
                        cache,
                        lock,
                    });
                }
                _ if started.elapsed() > LOCK_TIMEOUT => return Err(Error::InUse { path }),
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    /// A copy of the state in use, which is left as it is; None if the disk has no room for one.
    ///
    /// sled's recovery takes a read that fails, and a segment that is damaged, for the end of its
    /// log, and overwrites all that follows (`LogIter::next`, `advance_snapshot`). So it opens a
    /// copy, which is adopted when it has passed all checks.
    pub(crate) fn open_copy(&mut self) -> Result<Option<NextState>> {
        let number = self.directory.next_state()?;
        let (from, to) = (
            self.directory.current_state_path(),
            self.directory.state_path(number),
        );
        if !state_files::has_room(self.directory.root(), state_files::size(&from)) {
            return Ok(None);
        }
        match state_files::copy(&from, &to).and_then(|()| directory::open(&to, self.cache)) {
            Ok(state) => Ok(Some(NextState::new(number, Arc::new(state), Some(to)))),
            Err(error) => {
                directory::remove_state(&to);
                if is_lack_of_room(&error) {
                    Ok(None)
                } else {
                    Err(error)
                }
            }
        }
    }

    /// For a full disk, on which the store must start so that something can be deleted. A read that
    /// fails does so before sled has written anything, and sled's own reads then come from the page
    /// cache.
    pub(crate) fn open_in_place(&mut self) -> Result<Arc<dyn Storage>> {
        state_files::read_through(&self.directory.current_state_path())?;
        self.lock = None;
        self.open()
    }

    pub(crate) fn directory(&self) -> &DataDirectory {
        &self.directory
    }

    /// Makes `next`, the newest state that was begun, another member's: see
    /// [`DataDirectory::become_another`].
    pub(crate) fn become_another(self, next: &NextState, identity: Identity) -> Result<PathBuf> {
        next.stay();
        self.directory.become_another(identity)
    }
}

/// A quota does not show in the free space.
fn is_lack_of_room(error: &Error) -> bool {
    let (Error::File { source, .. }
    | Error::Engine {
        source: sled::Error::Io(source),
        ..
    }) = error
    else {
        return false;
    };
    matches!(
        source.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

impl States for StateDirectory {
    fn open(&self) -> Result<Arc<dyn Storage>> {
        Ok(Arc::new(self.directory.open_state(self.cache)?))
    }

    fn begin(&mut self) -> Result<NextState> {
        let (number, state) = self.directory.begin_state(self.cache)?;
        Ok(NextState::new(
            number,
            Arc::new(state),
            Some(self.directory.state_path(number)),
        ))
    }

    fn adopt(&mut self, next: &NextState) -> Result<()> {
        // Before: after an error nobody knows which state is in use until the next start.
        next.stay();
        self.directory.adopt_state(next.number)?;
        // While it is open, the old file keeps its space.
        self.lock = None;
        Ok(())
    }

    fn keep(&mut self, next: &NextState) -> Result<()> {
        self.directory.keep_state(next.number)?;
        next.stay();
        Ok(())
    }

    fn take_kept(&mut self) -> Result<Option<NextState>> {
        let kept = self.directory.take_kept_state(self.cache)?;
        Ok(kept.map(|(number, state)| {
            NextState::new(
                number,
                Arc::new(state),
                Some(self.directory.state_path(number)),
            )
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(member_id: u64) -> Identity {
        Identity {
            cluster_id: 7,
            member_id,
            name: format!("m{member_id}"),
        }
    }

    #[test]
    fn a_state_that_nobody_adopts_leaves_nothing_behind() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = DataDirectory::open(root.path(), &identity(1)).expect("a new one");
        let mut states = StateDirectory::new(directory, 1 << 20);
        let (given_up, adopted) = (
            states.begin().expect("one"),
            states.begin().expect("another"),
        );
        let directories = [2, 3].map(|number| root.path().join(format!("state-{number}")));
        let there = || directories.each_ref().map(|path| path.exists());
        assert_eq!(there(), [true, true]);
        let copy = given_up.clone();
        drop(given_up);
        assert_eq!(there(), [true, true], "somebody has it still");
        drop(copy);
        assert_eq!(there(), [false, true]);
        states.adopt(&adopted).expect("adopted");
        drop(adopted);
        assert_eq!(there(), [false, true]);
    }

    #[test]
    fn a_state_that_is_kept_is_there_after_a_restart_once() {
        let root = tempfile::tempdir().expect("a directory");
        let open = || {
            let directory = DataDirectory::open(root.path(), &identity(1)).expect("a directory");
            StateDirectory::new(directory, 1 << 20)
        };
        let there = || [2, 3, 4].map(|number| root.path().join(format!("state-{number}")).exists());
        let mut states = open();
        drop(states.open().expect("the state in use"));
        assert!(states.take_kept().expect("read").is_none());
        let (first, second) = (
            states.begin().expect("one"),
            states.begin().expect("another"),
        );
        states.keep(&first).expect("kept");
        // One is kept at a time. The other is let go by who began it.
        states.keep(&second).expect("kept");
        first.let_go();
        drop((first, second, states));
        assert_eq!(there(), [false, true, false]);

        let mut states = open();
        assert_eq!(there(), [false, true, false]);
        let kept = states.take_kept().expect("read").expect("it is there");
        assert!(states.take_kept().expect("read").is_none());
        let next = states.begin().expect("the next");
        assert_eq!(
            there(),
            [false, true, true],
            "their places are not the same"
        );
        drop(next);
        // Should what was kept end this process, the next one does not take it up again.
        std::mem::forget(kept);
        drop(states);
        let mut states = open();
        assert_eq!(there(), [false; 3]);
        assert!(states.take_kept().expect("read").is_none());

        // Adopted, it is the state and no longer kept.
        let adopted = states.begin().expect("one");
        states.keep(&adopted).expect("kept");
        states.adopt(&adopted).expect("adopted");
        drop((adopted, states));
        let mut states = open();
        assert!(states.take_kept().expect("read").is_none());
        assert_eq!(there(), [true, false, false]);
    }
}
