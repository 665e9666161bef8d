//! The replicated state machine: applies what is committed, in order, and shows the result to
//! readers and watches.
//!
//! [`WriterPermit`] is the right to do so. There is one, so what holds it sees the state, the
//! database and the watches at one moment: applying publishes to all three under it, and a watch
//! registers under it, with no gap between the two. Readers take a view and need no permit.
//!
//! The database is not synced with each command: the log is durable, and after a crash it is
//! applied again from where the database is. A checkpoint syncs it, and only then may the log
//! before it go.

use std::io;
use std::sync::Arc;

use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::RaftSnapshotBuilder;
use openraft::entry::RaftPayload as _;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::codec;
use super::log::estimated_bytes;
use super::off_thread;
use super::snapshot::{Pin, Pinned, SnapshotData};
use super::types::{
    LogId, Membership, Outcome, Payload, SnapshotMeta, StoredMembership, Term, TypeConfig,
};
use super::watch;
use crate::disk::{self, Damage, Filler, NextState, States, Storage};
use crate::failpoints::{Point, reached};
use crate::hub::Hub;
use crate::mvcc::{Compaction, State, Verifier, Writer};

/// The most entries that are applied in one batch.
const MAX_BATCH_LEN: usize = 256;
/// A batch ends with the entry that brings it to this size. The previous values in its events have
/// the same bound.
const MAX_BATCH_BYTES: usize = 1 << 20;
const REVISIONS_PER_COMPACTION_STEP: usize = 512;

pub type MachineSnapshot = Snapshot<Term, Membership, SnapshotData>;

/// The replicated state machine: the key-value database to which committed entries are applied, and
/// its readers' view.
pub struct Machine {
    writer: Mutex<Writer>,
    visible: RwLock<State>,
    hub: Arc<Hub>,
    states: Mutex<Box<dyn States>>,
    applied: watch::Sender<u64>,
    pin: Pin,
    /// Is locked, before the permit, for a compaction step, a defragmentation or a new pin. A step
    /// is planned without the permit, and the plan holds only while nothing else removes records or
    /// pins them.
    maintenance: Mutex<()>,
    damage: Damage,
}

/// The exclusive right to change the state machine. It is a lock guard.
pub struct WriterPermit<'a> {
    machine: &'a Machine,
    writer: MutexGuard<'a, Writer>,
}

impl WriterPermit<'_> {
    pub fn state(&self) -> &State {
        self.writer.state()
    }

    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    /// Writes the applied changes to the database without a sync, makes them visible to readers,
    /// and wakes the watches.
    fn publish(&mut self) -> disk::Result<()> {
        self.make_visible()?;
        self.machine.hub.ring();
        Ok(())
    }

    /// Writes the applied changes and makes them visible like [`Self::publish`], but does not wake
    /// the watches.
    fn make_visible(&mut self) -> disk::Result<()> {
        let committed = self.writer.finish()?;
        let revision = committed.state.revision;
        let index = committed.state.applied_index();
        *self.machine.visible.write() = committed.state;
        self.machine.hub.publish(revision, committed.changes);
        self.machine.applied.send_replace(index);
        Ok(())
    }
}

impl Machine {
    #[cfg(test)]
    pub fn open(states: Box<dyn States>, hub: Arc<Hub>) -> disk::Result<Self> {
        Self::with_storage(states.open()?, states, hub)
    }

    /// Opens the state machine on `storage`, which is the database in use, or one that will be
    /// [adopted](Self::adopt_state) before anything is applied.
    pub fn with_storage(
        storage: Arc<dyn Storage>,
        states: Box<dyn States>,
        hub: Arc<Hub>,
    ) -> disk::Result<Self> {
        let damage = Damage::default();
        let writer = Writer::open(damage.monitor(storage))?;
        let state = writer.state().clone();
        hub.reset(state.revision);
        let applied = watch::Sender::new(state.applied_index());
        Ok(Self {
            writer: Mutex::new(writer),
            visible: RwLock::new(state),
            hub,
            states: Mutex::new(states),
            applied,
            pin: Pin::default(),
            maintenance: Mutex::default(),
            damage,
        })
    }

    /// Blocks until the caller has exclusive write access.
    pub fn permit(&self) -> WriterPermit<'_> {
        WriterPermit {
            machine: self,
            writer: self.writer.lock(),
        }
    }

    /// Returns a read-only view of the newest applied state.
    pub fn state(&self) -> State {
        self.visible.read().clone()
    }

    /// Returns the newest state, pinned so that compaction removes none of its records. Blocks
    /// during a compaction step.
    pub fn pinned_state(&self) -> Pinned {
        let _maintenance = self.maintenance.lock();
        let permit = self.permit();
        let (state, digest) = (permit.state().clone(), permit.writer.digest());
        Pinned {
            state,
            digest,
            damage: self.damage.clone(),
            _pin: self.pin.clone(),
        }
    }

    /// Returns true while a snapshot, a backup or a comparison reads a pinned state.
    pub fn is_pinned(&self) -> bool {
        self.pin.is_held()
    }

    /// Returns the handle for reporting database corruption. A report stops the member.
    pub fn damage(&self) -> &Damage {
        &self.damage
    }

    /// Returns whether any member has raised an alarm of this type, and the size of the live data
    /// in bytes.
    pub fn space(&self, alarm: i32) -> (bool, u64) {
        let visible = self.visible.read();
        (
            visible.alarms.iter().any(|(_, raised)| *raised == alarm),
            visible.live_bytes,
        )
    }

    pub fn revision(&self) -> i64 {
        self.visible.read().revision
    }

    /// Returns the revision up to which the history is compacted.
    pub fn compacted(&self) -> i64 {
        self.visible.read().compacted
    }

    /// Returns the hub that distributes changes to watches.
    pub fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    pub fn applied_index(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Returns when the log is applied up to `index`.
    pub async fn wait_applied(&self, index: u64) {
        if self.applied_index() >= index {
            return;
        }
        // The sender lives as long as this machine.
        let _ = self
            .applied
            .subscribe()
            .wait_for(|applied| *applied >= index)
            .await;
    }

    /// Syncs the database. Everything that was applied before is durable in it then.
    pub fn checkpoint(&self) -> disk::Result<()> {
        let storage = self.visible.read().storage.clone();
        reached(Point::BeforeCheckpoint);
        let began = std::time::Instant::now();
        storage.sync()?;
        crate::metrics::STATE_SYNC.time(&[], began.elapsed());
        reached(Point::AfterCheckpoint);
        Ok(())
    }

    /// Reports damage, which stops the member, if the database's files have been deleted. sled
    /// would keep writing to the open file.
    pub(crate) fn check_presence(&self) {
        // With the permit held, no database is being replaced.
        if let Err(error @ disk::Error::Damaged { .. }) =
            self.permit().state().storage.size_on_disk()
        {
            self.damage.report(error);
        }
    }

    /// Removes one batch of compacted history from the database. Returns false if none is left, or
    /// if a pinned snapshot prevents it.
    pub fn compact_step(&self) -> disk::Result<bool> {
        self.state().storage.wait_for_removals()?;
        let _maintenance = self.maintenance.lock();
        if self.pin.is_held() {
            return Ok(false);
        }
        let state = self.state();
        let compaction = Compaction::pending(&state)?;
        if compaction.is_done() {
            return Ok(false);
        }
        let removal = compaction.next_step(&state, REVISIONS_PER_COMPACTION_STEP)?;
        reached(Point::DuringCompaction);
        let mut permit = self.permit();
        // A snapshot may have replaced the database meanwhile. The new database tracks its own
        // compaction.
        if Arc::ptr_eq(&permit.state().storage, &state.storage) {
            permit.writer.remove(removal);
        }
        // Publish the smaller size now, because the next write is checked against the quota by it.
        permit.make_visible()?;
        Ok(true)
    }

    /// Rewrites the database into a fresh one: sled keeps the space of what was removed.
    pub fn defragment(&self) -> disk::Result<()> {
        let _maintenance = self.maintenance.lock();
        // Closing a large database takes long, so this reference keeps it open until the permit is
        // released.
        let _replaced = self.state().storage;
        let mut permit = self.permit();
        let next = self.begin_state()?;
        self.copy(permit.state(), &next)?;
        self.adopt(&permit, &next)?;
        permit
            .writer
            .move_to(self.damage.monitor(next.storage.clone()));
        permit.publish()
    }

    /// Makes `next` the database in use, and removes the old one's directory. The old database is
    /// synced first: after a write that fails for lack of the directory, sled never finishes
    /// closing, and the permit would be held for ever.
    fn adopt(&self, permit: &WriterPermit<'_>, next: &NextState) -> disk::Result<()> {
        if let Err(error) = permit.state().storage.sync() {
            tracing::warn!(%error, "the database that is being replaced cannot be synced");
        }
        self.states.lock().adopt(next)
    }

    /// Copies every record of `state` into the database `next`, verifies the records, and syncs the
    /// copy.
    fn copy(&self, state: &State, next: &NextState) -> disk::Result<()> {
        let mut verifier = Verifier::default();
        let mut filler = Filler::new(next.storage.as_ref());
        for record in state
            .storage
            .scan(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded)
        {
            let (key, value) = record?;
            verifier.take(&key, &value)?;
            filler.put(key.to_vec(), value)?;
        }
        self.damage.note(verifier.finish())?;
        filler.finish()
    }

    /// Creates an empty database, to receive a snapshot or a defragmented copy.
    pub fn begin_state(&self) -> disk::Result<NextState> {
        self.states.lock().begin()
    }

    /// Makes the database that this machine was opened on the one in use.
    pub fn adopt_state(&self, next: &NextState) -> disk::Result<()> {
        self.states.lock().adopt(next)
    }

    /// Marks a partly received database to survive a restart, until it is installed or released, or
    /// another one is kept.
    pub fn keep_state(&self, next: &NextState) -> disk::Result<()> {
        self.states.lock().keep(next)
    }

    /// Returns the partly received database that an earlier process kept, if there is one. Only the
    /// first call gets it.
    pub fn take_kept_state(&self) -> disk::Result<Option<NextState>> {
        self.states.lock().take_kept()
    }

    /// Replaces the database with a received snapshot, and resets the watches' history to its
    /// revision.
    fn install(&self, next: &NextState) -> disk::Result<()> {
        next.storage.sync()?;
        let mut writer = Writer::open(self.damage.monitor(next.storage.clone()))?;
        let mut permit = self.permit();
        reached(Point::BeforeInstall);
        self.adopt(&permit, next)?;
        reached(Point::AfterInstall);
        writer.with_previous = permit.writer.with_previous;
        *permit.writer = writer;
        self.hub.reset(permit.state().revision);
        permit.publish()
    }

    /// Pins the current state, and returns it as a snapshot for openraft.
    async fn pin(self: &Arc<Self>) -> io::Result<MachineSnapshot> {
        let machine = self.clone();
        let pinned = off_thread::run(move || machine.pinned_state())
            .await
            .map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: pinned.state.position.applied.map(codec::log_id),
            last_membership: codec::stored_membership(&pinned.state.position.membership)?,
        };
        Ok(Snapshot {
            meta,
            snapshot: SnapshotData::Own(Box::new(pinned)),
        })
    }

    /// Applies committed entries under one permit, makes them visible, responds to their proposers,
    /// and wakes the watches.
    fn apply_batch(&self, entries: Vec<EntryResponder<TypeConfig>>) -> disk::Result<()> {
        let mut permit = self.permit();
        let mut responses = Vec::with_capacity(entries.len());
        for (entry, responder) in entries {
            let id = codec::log_id_to_wire(&entry.log_id);
            let outcome = match &entry.payload {
                Payload::Normal(command) => Outcome(permit.writer.apply(&command.message)?),
                Payload::Blank => Outcome::default(),
                Payload::Membership(_) => Outcome::default(),
            };
            if let Some(membership) = entry.payload.get_membership() {
                let stored = StoredMembership::new(Some(entry.log_id), membership);
                permit
                    .writer
                    .membership(codec::stored_membership_to_wire(&stored));
            }
            permit.writer.applied(id);
            if let Some(responder) = responder {
                responses.push((responder, outcome));
            }
            if permit.writer.previous_bytes() >= MAX_BATCH_BYTES {
                permit.make_visible()?;
            }
        }
        reached(Point::BeforeApply);
        permit.make_visible()?;
        drop(permit);
        reached(Point::AfterApply);
        for (responder, outcome) in responses {
            responder.send(outcome);
        }
        self.hub.ring();
        Ok(())
    }
}

/// Implements openraft's state machine traits for [`Machine`].
#[derive(Clone)]
pub struct Applier(pub Arc<Machine>);

pub type RaftHandle = openraft::Raft<TypeConfig, Applier>;

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.0.state().position;
        Ok((
            position.applied.map(codec::log_id),
            codec::stored_membership(&position.membership)?,
        ))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            // Most batches have one entry, so reserving room for a full batch would waste a large
            // allocation each time.
            let mut batch = vec![first?];
            let mut bytes = estimated_bytes(&batch[0].0);
            while batch.len() < MAX_BATCH_LEN
                && bytes < MAX_BATCH_BYTES
                && let Some(Some(next)) = entries.next().now_or_never()
            {
                let next = next?;
                bytes += estimated_bytes(&next.0);
                batch.push(next);
            }
            #[cfg(test)]
            crate::simulation::before_applying().await;
            self.0.apply_batch(batch)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        match snapshot {
            SnapshotData::Received(next) => {
                let machine = self.0.clone();
                let installed = off_thread::run(move || machine.install(&next)).await;
                installed.map_err(io::Error::other)??;
                tracing::info!(%meta, "snapshot installed");
                Ok(())
            }
            // A snapshot of this member's own state is in place already.
            SnapshotData::Own(_) => Ok(()),
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<MachineSnapshot>> {
        let pinned = self.0.pin().await?;
        Ok(pinned.meta.last_log_id.is_some().then_some(pinned))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<MachineSnapshot> {
        let pinned = self.0.pin().await?;
        let machine = self.0.clone();
        off_thread::run(move || machine.checkpoint())
            .await
            .map_err(io::Error::other)??;
        Ok(pinned)
    }
}
