//! What a member knows of itself apart from its data: that it had some, who the others are, and how
//! a repair is going.
//!
//! On another disk than the data, the record tells a directory that did not mount from a new
//! member. `keelson status` reads it too.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::StreamExt as _;
use keelson_files::damage::{Failure, examine};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::disk::{self, Identity, json_file};
use crate::metrics::{LAST_REPAIR, REPAIRING};
use crate::raft::{Consensus, Peer, off_thread};

/// A change can be announced before it is on the disk and in the list of members.
const SETTLING: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub member: Option<Member>,
    pub repair: Option<Repair>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub cluster_id: u64,
    pub member_id: u64,
    /// See [`disk::DataDirectory::instance`].
    pub instance: Option<u64>,
    /// A vote of this term was on the disk. Data with an older one is an old copy.
    pub term: u64,
    pub is_voter: bool,
    pub others: Vec<Peer>,
}

impl Member {
    /// Whether this data is of another store than the one in which the member took part, by a
    /// restore or a recovery.
    pub fn is_of_another_store(&self, identity: &Identity, instance: Option<u64>) -> bool {
        // A replacement is recorded before it has its directory.
        let has_run = self.member_id == identity.member_id && self.term > 0;
        self.cluster_id != identity.cluster_id
            || (has_run
                && self
                    .instance
                    .zip(instance)
                    .is_some_and(|(recorded, found)| recorded != found))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Repair {
    pub phase: Phase,
    pub cause: String,
    /// When the phase began, in seconds since the epoch.
    pub since: u64,
    /// The member was a voter, and so its replacement becomes one.
    pub promotes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The data passes its own checks, and differs from a quorum's.
    Outvoted,
    /// For the members that the repair needs.
    Waiting,
    CatchingUp,
    Done,
    /// There is no other member.
    Impossible,
}

pub struct RecordFile {
    path: PathBuf,
    /// None: there is no file.
    record: Mutex<Option<Record>>,
}

impl RecordFile {
    /// A damaged record still says that the member had data.
    pub fn open(path: PathBuf) -> disk::Result<Arc<Self>> {
        let record = match examine(|| json_file::read(&path)) {
            Ok(found) => found.map(|value| serde_json::from_value(value).unwrap_or_default()),
            Err(Failure::Damaged(error)) => {
                tracing::warn!(%error, "the member's record will be written anew");
                Some(Record::default())
            }
            Err(Failure::Inconclusive(error)) => return Err(error),
        };
        show(
            record
                .as_ref()
                .and_then(|record: &Record| record.repair.as_ref()),
        );
        Ok(Arc::new(Self {
            path,
            record: Mutex::new(record),
        }))
    }

    pub fn exists(&self) -> bool {
        self.record.lock().is_some()
    }

    pub fn member(&self) -> Option<Member> {
        self.record.lock().as_ref()?.member.clone()
    }

    pub fn repair(&self) -> Option<Repair> {
        self.record.lock().as_ref()?.repair.clone()
    }

    /// Writes the file if the change is one. A full disk must not stop the member, so a failure is
    /// only logged.
    pub fn change(&self, change: impl FnOnce(&mut Record)) {
        let mut current = self.record.lock();
        let mut changed = current.clone().unwrap_or_default();
        change(&mut changed);
        if current.clone().unwrap_or_default() == changed {
            return;
        }
        show(changed.repair.as_ref());
        if let Err(error) = json_file::write(&self.path, &changed) {
            tracing::warn!(%error, "the member's record is out of date");
        }
        *current = Some(changed);
    }

    /// `cause` is kept from the phase before if there is none.
    pub fn enter(&self, phase: Phase, cause: Option<&str>) {
        self.change(|record| {
            let was_voter = record.member.as_ref().is_some_and(|member| member.is_voter);
            let before = record
                .repair
                .take()
                .filter(|repair| repair.phase != Phase::Done);
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs();
            record.repair = Some(Repair {
                phase,
                since: before
                    .as_ref()
                    .filter(|before| before.phase == phase)
                    .map_or(now, |before| before.since),
                promotes: was_voter || before.as_ref().is_some_and(|before| before.promotes),
                cause: cause
                    .map(str::to_owned)
                    .or(before.map(|before| before.cause))
                    .unwrap_or_default(),
            });
        });
    }

    /// Brings the record up to date with a member that runs.
    pub async fn update(self: &Arc<Self>, consensus: &Consensus, instance: Option<u64>) {
        let term = consensus.log().progress().term.load(Ordering::Acquire);
        let (own, others): (Vec<_>, Vec<_>) = consensus
            .members()
            .into_iter()
            .partition(|(id, ..)| *id == consensus.id());
        // A learner knows no members before its first entries.
        let Some((member_id, _, is_learner)) = own.into_iter().next().filter(|_| term > 0) else {
            return;
        };
        let others = others.into_iter().map(|(_, peer, _)| peer).collect();
        let member = Member {
            cluster_id: consensus.cluster_id(),
            member_id,
            instance,
            term,
            is_voter: !is_learner,
            others,
        };
        if self.member().as_ref() != Some(&member) {
            let file = self.clone();
            let _ =
                off_thread::run(move || file.change(|record| record.member = Some(member))).await;
        }
    }

    /// Returns when Raft has stopped.
    pub async fn follow(self: &Arc<Self>, consensus: &Consensus, instance: Option<u64>) {
        let mut changes = std::pin::pin!(consensus.term_and_member_changes());
        loop {
            self.update(consensus, instance).await;
            tokio::time::sleep(SETTLING).await;
            self.update(consensus, instance).await;
            if changes.next().await.is_none() {
                return;
            }
        }
    }
}

fn show(repair: Option<&Repair>) {
    let done = repair.filter(|repair| repair.phase == Phase::Done);
    REPAIRING.set(&[], u8::from(repair.is_some() && done.is_none()).into());
    LAST_REPAIR.set(&[], done.map_or(0.0, |repair| repair.since as f64));
}
