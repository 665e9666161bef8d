//! A snapshot on its way in, which neither a broken connection nor the end of this process ends.
//!
//! What has come is kept for a while. Whoever sends the same snapshot again is told how much of it
//! is here, and goes on behind that; another snapshot begins anew. One stream at a time may send:
//! the newest, by its ticket, for one that has broken may not know it yet.
//!
//! Each chunk goes into the database in one batch with a receipt of all that has come so far. A
//! crash leaves the database as it was after one of the batches, so its own receipt says how much
//! of the snapshot is in it, and nothing need be synced on the way. That is not believed, though:
//! after a restart all records are read and compared with the receipt, and what does not fit it to
//! the last byte is thrown away.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use keelson_grpc::raft as wire;
use prost::Message as _;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::Status;

use super::machine::Machine;
use super::off_thread;
use crate::disk::{self, Batch, NextState, Storage};
use crate::mvcc::Key;

/// A partial snapshot is discarded after it has made no progress for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Receives a snapshot chunk by chunk, and lets an interrupted transfer resume. Clones share their
/// state.
#[derive(Clone)]
pub struct SnapshotReceiver {
    machine: Arc<Machine>,
    incoming: Arc<Mutex<Incoming>>,
}

/// The state of the current transfer: which stream may send, and what has arrived.
#[derive(Default)]
struct Incoming {
    /// The ticket of the only stream that may send, or 0 if no ticket was issued.
    ticket: u64,
    partial: Option<PartialSnapshot>,
}

/// The database that holds the records of a snapshot that have arrived so far.
struct PartialSnapshot {
    next: NextState,
    /// Counts and checksums the records in the database.
    receipt: wire::SnapshotReceipt,
}

impl PartialSnapshot {
    /// Releases the database, so that it is deleted.
    fn discard(self) {
        self.next.let_go();
    }
}

/// Returns what identifies a transfer: the sender's vote and the sender's transfer number.
fn transfer_id(receipt: &wire::SnapshotReceipt) -> (Option<wire::Vote>, u64) {
    (receipt.vote, receipt.picture)
}

/// Returns the CRC-32 of one record. A receipt's digest is the sum of these.
fn digest(key: &[u8], value: &[u8]) -> u64 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(key);
    checksum.update(value);
    checksum.finalize().into()
}

/// Returns the receipt stored in a database, or `None` if it is missing or does not match the
/// database's records.
fn verified_receipt(storage: &dyn Storage) -> disk::Result<Option<wire::SnapshotReceipt>> {
    let key = Key::Receipt.encode();
    let Some(receipt) = storage.get(&key)? else {
        return Ok(None);
    };
    let receipt = wire::SnapshotReceipt::decode(receipt)?;
    let (mut records, mut sum) = (0, 0_u64);
    for record in storage.scan(Bound::Unbounded, Bound::Unbounded) {
        let (found, value) = record?;
        if *found != *key {
            records += 1;
            sum = sum.wrapping_add(digest(&found, &value));
        }
    }
    Ok(((records, sum) == (receipt.records, receipt.digest)).then_some(receipt))
}

impl SnapshotReceiver {
    /// Creates the receiver, and recovers an earlier process's partial snapshot in the background.
    /// Transfers wait for that.
    pub fn new(machine: Arc<Machine>) -> Self {
        let receiver = Self {
            machine,
            incoming: Arc::default(),
        };
        if let Ok(incoming) = receiver.incoming.clone().try_lock_owned() {
            keelson_process::spawn(receiver.clone().recover_partial(incoming));
        }
        receiver
    }

    /// Loads the partial snapshot that an earlier process kept, or discards it if it does not match
    /// its receipt.
    async fn recover_partial(self, mut incoming: OwnedMutexGuard<Incoming>) {
        let machine = self.machine.clone();
        let verified = off_thread::run(move || {
            let Some(next) = machine.take_kept_state()? else {
                return Ok(None);
            };
            let Some(receipt) = verified_receipt(next.storage.as_ref())? else {
                tracing::warn!("discarding a partial snapshot: it is not what was received");
                return Ok(None);
            };
            machine.keep_state(&next)?;
            Ok::<_, disk::Error>(Some(PartialSnapshot { next, receipt }))
        });
        match verified.await {
            Ok(Ok(None)) => return,
            Ok(Ok(partial)) => incoming.partial = partial,
            Ok(Err(error)) => tracing::warn!(%error, "discarding a partial snapshot"),
            Err(error) => tracing::warn!(%error, "discarding a partial snapshot"),
        }
        self.discard_when_idle(incoming.ticket);
    }

    /// Starts or resumes a transfer. Returns a new ticket, which invalidates earlier ones, and the
    /// number of records already received.
    pub async fn begin(
        &self,
        sender: wire::Vote,
        transfer: u64,
    ) -> Result<wire::BeginSnapshotResponse, Status> {
        let mut incoming = self.incoming.lock().await;
        incoming.ticket += 1;
        let another = incoming
            .partial
            .take_if(|partial| transfer_id(&partial.receipt) != (Some(sender), transfer));
        if let Some(another) = another {
            another.discard();
        }
        let records = match &incoming.partial {
            Some(partial) => {
                tracing::info!(
                    records = partial.receipt.records,
                    "resuming an interrupted snapshot transfer"
                );
                partial.receipt.records
            }
            None => {
                let next = self.machine.begin_state().map_err(stopped)?;
                self.machine.keep_state(&next).map_err(stopped)?;
                let receipt = wire::SnapshotReceipt {
                    vote: Some(sender),
                    picture: transfer,
                    ..Default::default()
                };
                incoming.partial = Some(PartialSnapshot { next, receipt });
                0
            }
        };
        self.discard_when_idle(incoming.ticket);
        Ok(wire::BeginSnapshotResponse {
            ticket: incoming.ticket,
            records,
        })
    }

    /// Stores one chunk. Returns the complete database after the last chunk, and `None` before.
    pub async fn take(
        &self,
        ticket: u64,
        chunk: wire::SnapshotChunk,
    ) -> Result<Option<NextState>, Status> {
        let incoming = self.incoming.clone().lock_owned().await;
        // The write runs in a task so that it finishes even if the connection breaks: every counted
        // record must be written.
        keelson_process::spawn(Self::write_chunk(incoming, ticket, chunk))
            .await
            .map_err(stopped)?
    }

    /// Writes a chunk's records and the updated receipt in one batch. After the last chunk,
    /// verifies the checksum and returns the database. Fails if `ticket` is not the newest.
    async fn write_chunk(
        mut incoming: OwnedMutexGuard<Incoming>,
        ticket: u64,
        chunk: wire::SnapshotChunk,
    ) -> Result<Option<NextState>, Status> {
        let is_newest = incoming.ticket == ticket;
        let partial = incoming.partial.as_mut().filter(|_| is_newest);
        let partial = partial
            .ok_or_else(|| Status::aborted("the snapshot is sent by another stream by now"))?;
        let mut batch = Batch::default();
        let receipt = &mut partial.receipt;
        let mut checksum = crc32fast::Hasher::new_with_initial(receipt.checksum);
        for record in chunk.records {
            checksum.update(&record.key);
            checksum.update(&record.value);
            receipt.digest = receipt
                .digest
                .wrapping_add(digest(&record.key, &record.value));
            receipt.records += 1;
            batch.put(record.key.to_vec(), record.value);
        }
        receipt.checksum = checksum.finalize();
        let whole = chunk
            .end
            .map(|end| (end.checksum, end.records) == (receipt.checksum, receipt.records));
        match whole {
            // Without the receipt, the database is an ordinary state.
            Some(true) => batch.remove(Key::Receipt.encode()),
            _ => batch.put(Key::Receipt.encode(), receipt.encode_to_vec()),
        }
        let storage = partial.next.storage.clone();
        let written = off_thread::run(move || storage.write(batch))
            .await
            .map_err(stopped)
            .and_then(|written| written.map_err(stopped));
        if let (Ok(()), None) = (&written, whole) {
            return Ok(None);
        }
        let Some(partial) = incoming.partial.take() else {
            return Ok(None);
        };
        partial.next.let_go();
        match (written, whole) {
            (Ok(()), Some(true)) => Ok(Some(partial.next)),
            // After a failed write, the database's content is unknown.
            (Err(failure), _) => Err(failure),
            (Ok(()), _) => Err(Status::data_loss(
                "the snapshot's checksum does not match its records",
            )),
        }
    }

    /// Spawns a task that discards the partial snapshot if the transfer with this ticket makes no
    /// progress for [`IDLE_TIMEOUT`].
    fn discard_when_idle(&self, ticket: u64) {
        let incoming = Arc::downgrade(&self.incoming);
        keelson_process::spawn(async move {
            let mut seen = None;
            loop {
                tokio::time::sleep(IDLE_TIMEOUT).await;
                let Some(incoming) = incoming.upgrade() else {
                    return;
                };
                let mut incoming = incoming.lock().await;
                let Some(partial) = &incoming.partial else {
                    return;
                };
                if incoming.ticket != ticket {
                    return;
                }
                let records = partial.receipt.records;
                if seen.replace(records) == Some(records) {
                    if let Some(partial) = incoming.partial.take() {
                        partial.discard();
                    }
                    return;
                }
            }
        });
    }
}

/// Converts an internal failure to the gRPC status `Unavailable`.
pub(super) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::memory::MemoryStates;
    use crate::disk::{DataDirectory, Identity, StateDirectory};
    use crate::hub::Hub;
    use crate::journal::power::seeded;

    fn chunk(keys: &[&'static str], end: bool) -> wire::SnapshotChunk {
        let record = |key: &&'static str| wire::Record {
            key: (*key).into(),
            value: "v".into(),
        };
        let end = end.then(|| {
            let checksum = crc32fast::hash(b"avbvcv");
            wire::SnapshotEnd {
                checksum,
                records: 3,
            }
        });
        wire::SnapshotChunk {
            records: keys.iter().map(record).collect(),
            end,
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn one_stream_sends_at_a_time_and_the_next_goes_on_behind_it() {
        let machine = Machine::open(Box::<MemoryStates>::default(), Arc::<Hub>::default())
            .expect("a machine");
        let receiver = SnapshotReceiver::new(Arc::new(machine));
        let leader = wire::Vote {
            term: 1,
            node: 1,
            committed: true,
        };
        let begun = |ticket, records| Ok(wire::BeginSnapshotResponse { ticket, records });
        let code = |outcome: Result<Option<NextState>, Status>| {
            outcome.err().map(|rejection| rejection.code())
        };

        assert_eq!(receiver.begin(leader, 1).await.map_err(|_| ()), begun(1, 0));
        assert!(
            receiver
                .take(1, chunk(&["a", "b"], false))
                .await
                .expect("taken")
                .is_none()
        );
        // Its connection broke, and it does not know yet.
        assert_eq!(receiver.begin(leader, 1).await.map_err(|_| ()), begun(2, 2));
        assert_eq!(
            code(receiver.take(1, chunk(&["x"], false)).await),
            Some(tonic::Code::Aborted)
        );
        let whole = receiver
            .take(2, chunk(&["c"], true))
            .await
            .expect("taken")
            .expect("the whole");
        assert_eq!(
            whole.storage.get(b"c").expect("read").as_deref(),
            Some(&b"v"[..])
        );
        assert_eq!(whole.storage.get(b"x").expect("read"), None);

        // Another snapshot, and the same number of another leader, begin anew.
        assert_eq!(receiver.begin(leader, 2).await.map_err(|_| ()), begun(3, 0));
        receiver
            .take(3, chunk(&["a", "b"], false))
            .await
            .expect("taken");
        let other = wire::Vote { term: 2, ..leader };
        assert_eq!(receiver.begin(other, 2).await.map_err(|_| ()), begun(4, 0));
        // Something is missing: nothing of it is kept.
        assert_eq!(
            code(receiver.take(4, chunk(&["a", "b"], true)).await),
            Some(tonic::Code::DataLoss)
        );
        assert_eq!(receiver.begin(other, 2).await.map_err(|_| ()), begun(5, 0));
    }

    const LEADER: wire::Vote = wire::Vote {
        term: 1,
        node: 1,
        committed: true,
    };

    fn directory(root: &Path) -> DataDirectory {
        let identity = Identity {
            cluster_id: 7,
            member_id: 2,
            name: "m2".to_owned(),
        };
        DataDirectory::open(root, &identity).expect("a directory")
    }

    /// A member's life on this directory.
    fn life(root: &Path) -> SnapshotReceiver {
        let states = Box::new(StateDirectory::new(directory(root), 1 << 20));
        SnapshotReceiver::new(Arc::new(
            Machine::open(states, Arc::<Hub>::default()).expect("a machine"),
        ))
    }

    async fn received(receiver: &SnapshotReceiver, sender: wire::Vote, transfer: u64) -> u64 {
        receiver
            .begin(sender, transfer)
            .await
            .expect("begun")
            .records
    }

    /// How many states are on the disk: the one in use, and those that were begun.
    fn states(root: &Path) -> usize {
        let names = std::fs::read_dir(root)
            .expect("a directory")
            .map(|entry| entry.expect("an entry").file_name());
        names
            .filter(|name| name.to_string_lossy().starts_with("state-"))
            .count()
    }

    #[tokio::test]
    async fn what_was_received_outlives_the_process() {
        let root = tempfile::tempdir().expect("a directory");
        let receiver = life(root.path());
        assert_eq!(received(&receiver, LEADER, 4).await, 0);
        receiver
            .take(1, chunk(&["a", "b"], false))
            .await
            .expect("taken");
        drop(receiver);

        let receiver = life(root.path());
        assert_eq!(received(&receiver, LEADER, 4).await, 2);
        let whole = receiver
            .take(1, chunk(&["c"], true))
            .await
            .expect("taken")
            .expect("the whole");
        for key in [b"a", b"b", b"c"] {
            assert_eq!(
                whole.storage.get(key).expect("read").as_deref(),
                Some(&b"v"[..])
            );
        }
        assert_eq!(
            whole.storage.get(&Key::Receipt.encode()).expect("read"),
            None,
            "it is a state like any other"
        );
        // Nobody installs it.
        drop((whole, receiver));
        assert_eq!(states(root.path()), 1);
    }

    #[tokio::test]
    async fn another_snapshot_begins_anew_after_a_restart_too() {
        let root = tempfile::tempdir().expect("a directory");
        for (sender, transfer) in [(LEADER, 5), (wire::Vote { term: 2, ..LEADER }, 4)] {
            let receiver = life(root.path());
            received(&receiver, LEADER, 4).await;
            receiver
                .take(1, chunk(&["a", "b"], false))
                .await
                .expect("taken");
            drop(receiver);
            let receiver = life(root.path());
            assert_eq!(received(&receiver, sender, transfer).await, 0);
            assert_eq!(states(root.path()), 2, "of the other one nothing is left");
        }
    }

    #[tokio::test]
    async fn what_is_not_what_was_received_is_thrown_away() {
        type Damage = fn(&mut Batch);
        let damages: [(Damage, u64); 5] = [
            (|_| {}, 2),
            (|batch| batch.remove(*b"a"), 0),
            (|batch| batch.put(*b"a", &b"w"[..]), 0),
            (|batch| batch.put(*b"x", &b"v"[..]), 0),
            (|batch| batch.remove(Key::Receipt.encode()), 0),
        ];
        for (number, (damage, kept)) in damages.into_iter().enumerate() {
            let root = tempfile::tempdir().expect("a directory");
            let receiver = life(root.path());
            received(&receiver, LEADER, 1).await;
            receiver
                .take(1, chunk(&["a", "b"], false))
                .await
                .expect("taken");
            drop(receiver);
            let mut directory = directory(root.path());
            let (path, state) = directory
                .take_kept_state(1 << 20)
                .expect("read")
                .expect("it was kept");
            let mut batch = Batch::default();
            damage(&mut batch);
            state.write(batch).expect("written");
            directory.keep_state(path).expect("kept");
            drop((state, directory));

            let receiver = life(root.path());
            assert_eq!(
                received(&receiver, LEADER, 1).await,
                kept,
                "damage {number}"
            );
            assert_eq!(states(root.path()), 2, "damage {number}");
            let rest = &["a", "b", "c"][kept as usize..];
            let whole = receiver
                .take(1, chunk(rest, true))
                .await
                .expect("taken")
                .expect("the whole");
            assert_eq!(whole.storage.get(b"x").expect("read"), None);
        }
    }

    /// Files that are no database at all.
    #[tokio::test]
    async fn what_cannot_be_opened_is_thrown_away() {
        let root = tempfile::tempdir().expect("a directory");
        drop(directory(root.path()));
        std::fs::create_dir(root.path().join("state-2")).expect("made");
        std::fs::write(root.path().join("state-2/conf"), "segments: none").expect("written");
        std::fs::write(root.path().join("state-2/db"), [7; 5_000]).expect("written");
        directory(root.path()).keep_state(2).expect("kept");
        let receiver = life(root.path());
        assert_eq!(received(&receiver, LEADER, 1).await, 0);
        assert_eq!(states(root.path()), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn what_nobody_goes_on_with_is_given_up() {
        let root = tempfile::tempdir().expect("a directory");
        let receiver = life(root.path());
        received(&receiver, LEADER, 1).await;
        receiver
            .take(1, chunk(&["a", "b"], false))
            .await
            .expect("taken");
        drop(receiver);
        let receiver = life(root.path());
        tokio::task::yield_now().await;
        assert_eq!(states(root.path()), 2);
        tokio::time::sleep(3 * IDLE_TIMEOUT).await;
        assert_eq!(states(root.path()), 1);
        assert_eq!(received(&receiver, LEADER, 1).await, 0);
    }

    /// A database that was not synced is, after a crash, what it was after some batch.
    #[tokio::test]
    async fn a_crash_loses_the_last_chunks_and_their_receipt_together() {
        let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let checksum = crc32fast::hash(b"avbvcvdvevfvgvhv");
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let mut random = seeded(seed);
            let states = MemoryStates::default();
            let life = || {
                let machine = Machine::open(Box::new(states.clone()), Arc::<Hub>::default())
                    .expect("a machine");
                SnapshotReceiver::new(Arc::new(machine))
            };
            let receiver = life();
            received(&receiver, LEADER, 1).await;
            for pair in keys[..6].chunks(2) {
                receiver.take(1, chunk(pair, false)).await.expect("taken");
            }
            drop(receiver);
            states.crash(&mut random);
            let receiver = life();
            let there = received(&receiver, LEADER, 1).await as usize;
            seen.insert(there);
            let mut rest = chunk(&keys[there..], false);
            rest.end = Some(wire::SnapshotEnd {
                checksum,
                records: 8,
            });
            let whole = receiver
                .take(1, rest)
                .await
                .expect("taken")
                .expect("the whole");
            assert_eq!(
                whole
                    .storage
                    .scan(Bound::Unbounded, Bound::Unbounded)
                    .count(),
                8
            );
        }
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [0, 2, 4, 6]);
    }
}
