//! A database whose first failed read is remembered, whoever made it: a member must not go on
//! serving from a damaged disk.

use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use keelson_files::damage::{AsEvidence as _, Evidence};

use super::{Batch, Error, Records, Result, Storage};

/// The first damage that was found in the state while the member ran. Clones are the same.
#[derive(Clone, Default)]
pub struct Damage(Arc<OnceLock<String>>);

impl Damage {
    pub fn report(&self, cause: impl ToString) {
        self.0.get_or_init(|| cause.to_string());
    }

    pub fn cause(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    /// A suspicion is enough, since the member only ends. Its next start examines the data.
    pub fn report_if_damage(&self, error: &Error) {
        if error.evidence() != Evidence::Nothing {
            self.report(error);
        }
    }

    /// Passes the outcome on.
    pub fn note<T>(&self, outcome: Result<T>) -> Result<T> {
        outcome.inspect_err(|error| self.report_if_damage(error))
    }

    pub fn monitor(&self, storage: Arc<dyn Storage>) -> Arc<dyn Storage> {
        Arc::new(Monitored {
            storage,
            damage: self.clone(),
        })
    }
}

struct Monitored {
    storage: Arc<dyn Storage>,
    damage: Damage,
}

impl Storage for Monitored {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.damage.note(self.storage.get(key))
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Records {
        let damage = self.damage.clone();
        Box::new(
            self.storage
                .scan(start, end)
                .map(move |record| damage.note(record)),
        )
    }

    fn write(&self, batch: Batch) -> Result<()> {
        self.storage.write(batch)
    }

    fn sync(&self) -> Result<()> {
        self.storage.sync()
    }

    fn wait_for_removals(&self) -> Result<()> {
        self.storage.wait_for_removals()
    }

    fn size_on_disk(&self) -> Result<u64> {
        self.storage.size_on_disk()
    }
}
