//! A directory in memory that loses power: what was not synced is there after the cut, or not,
//! sector by sector.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::files::{File, Files};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A simulated file's synced bytes, and the writes that a power cut may lose.
#[derive(Default)]
struct Content {
    synced: Vec<u8>,
    /// The file's length. It is 0 between the file's creation and the reservation of its space.
    length: usize,
    /// The offset and bytes of each write since the last sync, in order.
    unsynced: Vec<(usize, Vec<u8>)>,
}

impl Content {
    /// Returns the bytes that a reader sees now, including unsynced writes.
    fn present(&self) -> Vec<u8> {
        let mut bytes = self.synced.clone();
        bytes.resize(self.length, 0);
        for (offset, written) in &self.unsynced {
            bytes[*offset..offset + written.len()].copy_from_slice(written);
        }
        bytes
    }
}

pub struct MemoryFile(Mutex<Content>);

/// A change to the directory's entries.
#[derive(Clone)]
enum NameChange {
    Create(String, Arc<MemoryFile>),
    Rename(String, String),
    Remove(String),
}

type Names = BTreeMap<String, Arc<MemoryFile>>;

/// The simulated directory's synced entries, its unsynced changes, and the countdown to the power
/// cut.
#[derive(Default)]
struct State {
    synced: Names,
    unsynced: Vec<NameChange>,
    /// How many more operations succeed. `Some(0)` means that the power is off, and `None` that no
    /// cut is planned.
    budget: Option<usize>,
    salts: u32,
}

impl State {
    /// Returns the directory's entries as they appear now, including unsynced changes.
    fn present(&self) -> Names {
        let mut names = self.synced.clone();
        self.unsynced
            .iter()
            .for_each(|change| apply(&mut names, change));
        names
    }

    /// Counts one operation towards the power cut. Fails if the power is off.
    fn spend(&mut self) -> io::Result<()> {
        match &mut self.budget {
            None => Ok(()),
            Some(0) => Err(io::Error::other("the power is off")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }
}

fn apply(names: &mut Names, change: &NameChange) {
    match change {
        NameChange::Create(name, file) => drop(names.insert(name.clone(), file.clone())),
        NameChange::Rename(from, to) => {
            if let Some(file) = names.remove(from) {
                names.insert(to.clone(), file);
            }
        }
        NameChange::Remove(name) => drop(names.remove(name)),
    }
}

/// An in-memory directory that simulates power cuts. Clones share their state.
#[derive(Clone, Default)]
pub struct PowerDirectory(Arc<Mutex<State>>);

impl PowerDirectory {
    /// Plans a power cut after `steps` more writes, syncs and name changes.
    pub fn fail_after(&self, steps: usize) {
        self.0.lock().budget = Some(steps);
    }

    /// Cancels a planned power cut, unless it has happened already.
    pub fn steady(&self) {
        let budget = &mut self.0.lock().budget;
        budget.take_if(|left| *left > 0);
    }

    pub fn is_off(&self) -> bool {
        self.0.lock().budget == Some(0)
    }

    /// Simulates a power cut and the restart after it. Each unsynced sector survives at random.
    /// Unsynced name changes survive up to a random point, because a file system's journal keeps
    /// their order.
    pub fn cut(&self, random: &mut StdRng) {
        let mut state = self.0.lock();
        let kept = random.random_range(0..=state.unsynced.len());
        let changes: Vec<NameChange> = state.unsynced.drain(..).take(kept).collect();
        changes
            .iter()
            .for_each(|change| apply(&mut state.synced, change));
        state.budget = None;
        for file in state.synced.values() {
            let mut content = file.0.lock();
            let written = std::mem::take(&mut content.unsynced);
            if content.length > content.synced.len() && random.random_bool(0.5) {
                // Not even the space reservation reached the disk.
                content.length = content.synced.len();
                continue;
            }
            let length = content.length;
            content.synced.resize(length, 0);
            for (offset, written) in written {
                let mut at = 0;
                while at < written.len() {
                    let end = written
                        .len()
                        .min(at + SECTOR_BYTES - (offset + at) % SECTOR_BYTES);
                    if random.random_bool(0.5) {
                        content.synced[offset + at..offset + end]
                            .copy_from_slice(&written[at..end]);
                    }
                    at = end;
                }
            }
        }
    }

    /// Simulates a killed process: every unsynced change survives, because the kernel still writes
    /// it out.
    pub fn killed(&self) {
        let mut state = self.0.lock();
        state.synced = state.present();
        state.unsynced.clear();
        state.budget = None;
        for file in state.synced.values() {
            let mut content = file.0.lock();
            content.synced = content.present();
            content.unsynced.clear();
        }
    }

    /// Returns an independent copy of the directory with only its synced content.
    pub fn image(&self) -> Self {
        let state = self.0.lock();
        let copy = |file: &MemoryFile| {
            let synced = file.0.lock().synced.clone();
            Arc::new(MemoryFile(Mutex::new(Content {
                length: synced.len(),
                synced,
                unsynced: Vec::new(),
            })))
        };
        let synced = state
            .synced
            .iter()
            .map(|(name, file)| (name.clone(), copy(file)))
            .collect();
        Self(Arc::new(Mutex::new(State {
            synced,
            salts: state.salts,
            ..State::default()
        })))
    }

    /// Flips one bit of a file at `offset`, to simulate corruption rather than a torn write.
    pub fn damage(&self, name: &str, offset: usize) {
        let state = self.0.lock();
        state.present()[name].0.lock().synced[offset] ^= 1;
    }
}

/// An open file of a [`PowerDirectory`].
struct Handle {
    directory: PowerDirectory,
    file: Arc<MemoryFile>,
}

impl File for Handle {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.0.lock().length as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let present = self.file.0.lock().present();
        let found = present.get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let spent = self.directory.0.lock().spend();
        // The write during which the power fails may still reach the disk in part.
        self.file
            .0
            .lock()
            .unsynced
            .push((offset as usize, bytes.to_vec()));
        spent
    }

    fn sync(&self) -> io::Result<()> {
        self.directory.0.lock().spend()?;
        let mut content = self.file.0.lock();
        content.synced = content.present();
        content.unsynced.clear();
        Ok(())
    }
}

impl Files for PowerDirectory {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().present().into_keys().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let found = self.0.lock().present().get(name).cloned();
        let file = found.ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(Handle {
            directory: self.clone(),
            file,
        }))
    }

    fn create(&self, name: &str, length: u64) -> io::Result<Arc<dyn File>> {
        let file = Arc::new(MemoryFile(Mutex::default()));
        let mut state = self.0.lock();
        state.spend()?;
        state
            .unsynced
            .push(NameChange::Create(name.to_owned(), file.clone()));
        state.spend()?;
        file.0.lock().length = length as usize;
        Ok(Arc::new(Handle {
            directory: self.clone(),
            file,
        }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.spend()?;
        state
            .unsynced
            .push(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.spend()?;
        state.unsynced.push(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.spend()?;
        state.synced = state.present();
        state.unsynced.clear();
        Ok(())
    }

    /// Returns a deterministic salt, so that a test run can be repeated.
    fn salt(&self) -> u32 {
        let mut state = self.0.lock();
        state.salts += 1;
        state.salts.wrapping_mul(0x9e37_79b9)
    }
}

pub fn seeded(seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed)
}
