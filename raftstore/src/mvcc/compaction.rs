//! The second half of a compaction: taking the history that nobody can ask for any more off the
//! disk.
//!
//! A compaction's first half is one number in the state, and is the same on every member at the
//! same point of the log. The second half is each member's own. It walks the revisions between the
//! last compaction and this one: each of them replaced what its key was before, so exactly these
//! keys have something to forget. It goes in steps that are bounded in bytes. A key loses its
//! oldest revisions first, so after a crash the records that are left are a valid history.

use std::collections::BTreeSet;

use bytes::Bytes;
use keelson_grpc::mvccpb::KeyValue;
use prost::Message as _;

use super::{Digest, Key, Revision, State, state_records};
use crate::disk::{Batch, Result, Storage};

/// How far the history is gone, and how far it shall go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    pub done: i64,
    pub target: i64,
}

/// A step reads about this many bytes of records to find its keys, and removes about as many.
const STEP_BYTES: usize = 2 << 20;

/// What one step takes from the index and from the database.
#[derive(Default)]
pub(crate) struct Removal {
    /// The revision of the compaction that the step belongs to.
    pub target: i64,
    /// The keys that lose revisions, each with the last one that it loses.
    pub trimmed: Vec<(Bytes, Revision)>,
    pub batch: Batch,
    /// The size and the digest of the removed records.
    pub bytes: u64,
    pub digest: Digest,
}

impl Compaction {
    /// What is left to do on this disk.
    pub fn pending(state: &State) -> Result<Self> {
        let done = state.storage.get(&Key::Compacted.encode())?;
        let done = done
            .and_then(|done| Some(i64::from_be_bytes(done.as_ref().try_into().ok()?)))
            .unwrap_or(0);
        Ok(Self {
            done,
            target: state.compacted,
        })
    }

    pub fn is_done(&self) -> bool {
        self.done >= self.target
    }

    /// Plans the next step, for the keys of at most `limit` records. It only reads, and no other
    /// step may run until this one has been applied.
    pub(crate) fn next_step(&self, state: &State, limit: usize) -> Result<Removal> {
        let (keys, reached) = self.next_keys(state.storage.as_ref(), limit)?;
        let mut removal = Removal {
            target: self.target,
            ..Removal::default()
        };
        for key in keys {
            let Some(indexed) = state.keys.get(&key) else {
                continue;
            };
            let obsolete = indexed.obsolete(self.target);
            let mut taken = 0;
            while taken < obsolete.len() && removal.bytes < STEP_BYTES as u64 {
                removal.add(state.storage.as_ref(), obsolete[taken])?;
                taken += 1;
            }
            if taken > 0 {
                removal.trimmed.push((key, obsolete[taken - 1]));
            }
            if taken < obsolete.len() {
                // The walk does not advance, so that the next step finds the remaining keys again.
                return Ok(removal);
            }
        }
        removal
            .batch
            .put(Key::Compacted.encode(), reached.to_be_bytes().to_vec());
        Ok(removal)
    }

    /// Returns the keys that the next records have changed, and the last revision that these cover.
    /// The revision that was done last is seen once more: a delete that was kept for it can go now.
    fn next_keys(&self, storage: &dyn Storage, limit: usize) -> Result<(BTreeSet<Bytes>, i64)> {
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        for (count, record) in state_records(storage, self.done, self.target).enumerate() {
            let (key, value) = record?;
            let Some(Key::Record(revision)) = Key::decode(&key) else {
                continue;
            };
            if (count >= limit || bytes >= STEP_BYTES) && revision.main > self.done + 1 {
                // Not all of this revision was seen, so the next step begins with it.
                return Ok((keys, revision.main - 1));
            }
            bytes += value.len();
            // A slice of the record would keep its value in memory.
            keys.insert(Bytes::copy_from_slice(&KeyValue::decode(value)?.key));
        }
        Ok((keys, self.target))
    }
}

impl Removal {
    fn add(&mut self, storage: &dyn Storage, revision: Revision) -> Result<()> {
        let key = Key::Record(revision).encode();
        let Some(record) = storage.get(&key)? else {
            return Ok(());
        };
        self.bytes += record.len() as u64;
        self.digest += Digest::of(&key, &record);
        self.batch.remove_sized(key, record.len());
        Ok(())
    }
}
