//! The handle to consensus: what the listeners of the store ask of it.

mod departure;
mod forward;
mod installation;
mod proposing;
mod read_index;
mod stalls;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use forward::Forwarder;
use futures::FutureExt as _;
use keelson_grpc::raft as wire;
use keelson_process::supervised;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{InitializeError, RaftError};
use openraft::{Raft, ServerState, SnapshotPolicy};
use tokio::sync::Notify;

use super::byte_budget::ByteBudget;
use super::following::Following;
use super::gate::{self, Gate};
use super::log::Log;
use super::lone_writes::RequestGuard;
use super::machine::{Applier, Machine, RaftHandle};
use super::network::Dialer;
use super::proposer::{self, Proposer};
use super::types::Peer;
use super::watch;
use crate::rejection::Rejection;

/// How often the member checks for a fatal error, such as a failed disk. Proposals are rejected
/// until the process exits.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a wait for a new leader, a quorum or a ready successor checks its condition.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The first delay before a proposal is retried on a new leader that no quorum has acknowledged
/// yet. It doubles each time.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(128);
/// The longest that a status request waits to learn whether there is a quorum.
const QUORUM_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping or stalled leader tries to transfer its leadership to one other member.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the large proposals that may be uncommitted at once. Each is copied several times on
/// its way to the disk.
const MAX_PROPOSED_BYTES: u32 = 16 << 20;
/// Smaller proposals are bounded by the lengths of the queues.
const LARGE_PROPOSAL_BYTES: usize = 8 << 10;

/// This member's ID, Raft timing and size limits.
pub struct Settings {
    pub id: u64,
    pub heartbeat: Duration,
    pub election_timeout: Duration,
    pub max_request_bytes: usize,
    /// The storage quota in live bytes. Above it, writes that add data are rejected.
    pub quota: u64,
    /// How many log entries are kept before a checkpoint, for followers that lag a little.
    pub kept_entries: u64,
}

/// The current leader and term as this member knows them, and this member's own Raft state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<u64>,
    pub term: u64,
    pub is_leader: bool,
    pub is_learner: bool,
}

/// Why this member did not serve a proposal or a read index itself.
enum NotServed {
    /// This member cannot act as the leader. Nothing was appended, so the request can be retried at
    /// the given leader, if known.
    NotLeader(Option<Peer>),
    Refused(Rejection),
}

/// This member's handle to Raft: it proposes commands, makes reads linearizable, and changes the
/// membership.
pub struct Consensus {
    pub(super) raft: RaftHandle,
    settings: Settings,
    machine: Arc<Machine>,
    log: Log,
    dialer: Dialer,
    leadership: watch::Sender<Leadership>,
    proposer: Proposer,
    forwarder: Forwarder,
    large_proposals: ByteBudget,
    following: Following,
    /// Batches linearizable reads, so that they share one read index.
    reads: Gate<Result<(), Rejection>>,
    /// Is notified when a replication stream from the leader breaks.
    stream_broken: Arc<Notify>,
    /// Is locked for writing while a snapshot is installed, which holds back appends: see
    /// [`installation`].
    pub(super) installing: Arc<tokio::sync::RwLock<()>>,
    /// See [`witness`].
    is_witness: AtomicBool,
}

/// Builds and validates openraft's configuration.
fn raft_config(settings: &Settings, cluster_id: u64) -> Result<openraft::Config, crate::Error> {
    let election_millis = settings.election_timeout.as_millis() as u64;
    let config = openraft::Config {
        cluster_name: format!("{cluster_id:x}"),
        heartbeat_interval: settings.heartbeat.as_millis() as u64,
        election_timeout_min: election_millis,
        election_timeout_max: election_millis + election_millis / 2,
        install_snapshot_timeout: 60_000,
        // An unreachable member is retried this often, so that replication resumes soon after it
        // returns.
        backoff: Some("20ms".to_owned()),
        // A checkpoint is due by time and bytes, not by entries: housekeeping asks for it.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: settings.kept_entries,
        purge_batch_size: settings.kept_entries.clamp(1, 256),
        max_payload_entries: 128,
        // Every proposal waits for its response, so openraft's queues never hold more than the
        // listeners admit.
        api_channel_size: Some(8_192),
        notification_channel_size: Some(8_192),
        enable_pre_vote: Some(true),
        // Entries go to followers before the leader has synced them. A leader that resumed its old
        // term after a crash would reuse the log IDs of the entries that it lost for different
        // entries.
        enable_leader_restore: Some(false),
        // A follower whose whole machine was reverted has lost entries that it had acknowledged.
        // Without this the leader would count them as stored there, and never send them again.
        allow_log_reversion: Some(true),
        ..Default::default()
    };
    config
        .validate()
        .map_err(|error| crate::Error::Consensus(error.to_string()))
}

impl Consensus {
    /// Starts openraft on the given log and state machine, and the tasks that serve proposals and
    /// reads.
    pub async fn start(
        settings: Settings,
        log: Log,
        machine: Arc<Machine>,
        dialer: Dialer,
    ) -> Result<Arc<Self>, crate::Error> {
        let config = raft_config(&settings, dialer.cluster_id())?;
        let raft = Raft::new(
            settings.id,
            Arc::new(config),
            dialer.clone(),
            log.clone(),
            Applier(machine.clone()),
        )
        .await;
        let raft = raft.map_err(|error| crate::Error::Consensus(error.to_string()))?;
        let id = settings.id;
        let alone = raft
            .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([id]))
            .await;
        if alone.map_err(|error| crate::Error::Consensus(error.to_string()))? {
            // The only voter need not wait for an election timeout.
            let elected = raft.trigger().elect(false).await;
            elected.map_err(|error| crate::Error::Consensus(error.to_string()))?;
        }
        let (proposer, mut proposed) = proposer::channel();
        let (forwarder, mut forwarded) = forward::channel();
        let (reads, waiters) = Gate::new();
        let following = Following::new(dialer.clone(), log.clone(), settings.election_timeout);
        let consensus = Arc::new(Self {
            raft,
            settings,
            machine,
            log,
            dialer,
            leadership: watch::Sender::default(),
            proposer,
            forwarder,
            large_proposals: ByteBudget::new(MAX_PROPOSED_BYTES),
            following,
            reads,
            stream_broken: Arc::default(),
            installing: Arc::default(),
            is_witness: AtomicBool::new(false),
        });
        let (raft, own) = (consensus.raft.clone(), consensus.clone());
        keelson_process::spawn(async move {
            supervised!("proposer", proposer::serve(&raft, &mut proposed)).await
        });
        keelson_process::spawn(async move {
            supervised!("forwarder", forward::serve(&own, &mut forwarded)).await
        });
        let asked = consensus.clone();
        keelson_process::spawn(gate::serve(waiters, move || {
            let asked = asked.clone();
            async move { asked.catch_up().await }
        }));
        let own = consensus.clone();
        keelson_process::spawn(
            async move { supervised!("leadership", follow_leadership(&own)).await },
        );
        Ok(consensus)
    }

    /// Makes a cluster of these members, unless this member already belongs to one. Every member
    /// may do this, with the same members.
    pub async fn initialize(&self, members: BTreeMap<u64, Peer>) -> Result<(), crate::Error> {
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(crate::Error::Consensus(error.to_string())),
        }
    }

    /// Returns when everything that this member had acknowledged before it was started is applied
    /// again.
    pub async fn recovered(&self) -> Result<(), crate::Error> {
        let recovered = self.raft.wait_for_recovery(None).await;
        recovered
            .map(drop)
            .map_err(|error| crate::Error::Consensus(error.to_string()))
    }

    /// Starts the task that replaces a leader as soon as its process has exited. It probes real
    /// sockets, so the simulation does not run it.
    pub fn watch_for_leader_exit(self: &Arc<Self>) {
        let own = self.clone();
        keelson_process::spawn(async move {
            supervised!(
                "leader-departure",
                departure::serve(&own, &own.stream_broken)
            )
            .await
        });
    }

    /// Triggers a check of whether the leader's process has exited. It is called when another
    /// member campaigns, because this member may have no replication stream whose end would tell
    /// it.
    pub(super) fn probe_the_leader(&self) {
        self.stream_broken.notify_one();
    }

    /// Returns a guard for an incoming replication stream, which triggers a probe of the leader if
    /// the stream breaks.
    pub(super) fn stream_guard(&self) -> departure::StreamGuard {
        departure::StreamGuard::new(self.stream_broken.clone())
    }

    pub fn id(&self) -> u64 {
        self.settings.id
    }

    pub fn cluster_id(&self) -> u64 {
        self.dialer.cluster_id()
    }

    pub fn machine(&self) -> &Arc<Machine> {
        &self.machine
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Counts a request as in flight until the guard is dropped.
    pub fn enter(&self) -> RequestGuard {
        self.log.progress().lone_writes.enter()
    }

    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns openraft's metrics as text.
    #[cfg(test)]
    pub fn in_words(&self) -> String {
        self.raft.metrics().borrow_watched().to_string()
    }

    /// Returns the vote and the snapshot that this member, as the leader, would send to a follower
    /// that is too far behind.
    #[cfg(test)]
    pub async fn vote_and_snapshot(&self) -> (super::types::Vote, super::machine::MachineSnapshot) {
        let snapshot = openraft::storage::RaftStateMachine::get_current_snapshot(&mut Applier(
            self.machine.clone(),
        ))
        .await;
        (
            self.log.vote().expect("a vote"),
            snapshot.expect("readable").expect("something is applied"),
        )
    }

    pub fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Returns a stream that yields after each change of the vote, the leader or the membership.
    /// Ordinary writes do not wake it.
    pub fn term_and_member_changes(&self) -> impl futures::Stream<Item = ()> + use<> {
        futures::stream::unfold(self.raft.server_metrics(), |mut metrics| async move {
            metrics.changed().await.ok().map(|()| ((), metrics))
        })
    }

    /// The last index of this member's log.
    pub fn last_log_index(&self) -> u64 {
        self.raft
            .metrics()
            .borrow_watched()
            .last_log_index
            .unwrap_or(0)
    }

    pub fn committed_index(&self) -> u64 {
        self.raft
            .metrics()
            .borrow_watched()
            .local_committed
            .map_or(0, |committed| committed.index)
    }

    /// Returns `(id, peer, is_learner)` for every member in the newest membership that this member
    /// knows.
    pub fn members(&self) -> Vec<(u64, Peer, bool)> {
        let metrics = self.raft.metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let voters: Vec<u64> = membership.voter_ids().collect();
        membership
            .nodes()
            .map(|(id, peer)| (*id, peer.clone(), !voters.contains(id)))
            .collect()
    }

    pub fn peer(&self, id: u64) -> Option<Peer> {
        self.raft
            .metrics()
            .borrow_watched()
            .membership_config
            .get_node(&id)
            .cloned()
    }

    /// This member's newest vote.
    pub(super) fn vote(&self) -> Option<wire::Vote> {
        self.following.own_vote()
    }

    /// Returns the last log index that a checkpoint or an installed snapshot covers. After a start,
    /// that is the applied index.
    pub fn checkpointed(&self) -> u64 {
        self.raft
            .metrics()
            .borrow_watched()
            .snapshot
            .map_or(0, |last| last.index)
    }

    /// Triggers a sync of the state machine, after which openraft purges the old log. Does nothing
    /// while one is in progress.
    pub async fn checkpoint(&self) -> Result<(), crate::Error> {
        self.raft
            .trigger()
            .snapshot()
            .await
            .map_err(|error| crate::Error::Consensus(error.to_string()))
    }

    /// Triggers a purge of the log up to `index`, or as far as a checkpoint covers it.
    pub async fn purge_log(&self, index: u64) -> Result<(), crate::Error> {
        self.raft
            .trigger()
            .purge_log(index)
            .await
            .map_err(|error| crate::Error::Consensus(error.to_string()))
    }

    /// Transfers the leadership to the voter `target`, and waits until it leads. The target must
    /// first be reachable and caught up: otherwise the cluster would have no leader until the next
    /// election.
    pub async fn move_leader(&self, target: u64) -> Result<(), Rejection> {
        if !self.leadership().is_leader {
            return Err(Rejection::NotLeader);
        }
        if !self
            .members()
            .iter()
            .any(|(id, _, is_learner)| *id == target && !is_learner)
        {
            return Err(Rejection::BadLeaderTransferee);
        }
        if target == self.settings.id {
            return Ok(());
        }
        self.wait_until_ready(target).await?;
        self.raft
            .trigger()
            .transfer_leader(target)
            .await
            .map_err(|_| Rejection::Stopped)?;
        let (own, mut leadership) = (self.settings.id, self.leadership.subscribe());
        let moved =
            leadership.wait_for(|leadership| leadership.leader.is_some_and(|leader| leader != own));
        match tokio::time::timeout(self.timeout(), moved).await {
            Ok(Ok(_)) if self.leadership().leader == Some(target) => Ok(()),
            Ok(Ok(_)) => Err(Rejection::LeaderChanged),
            Ok(Err(_)) => Err(Rejection::Stopped),
            Err(_) => Err(Rejection::Timeout),
        }
    }

    /// Waits until `target` is reachable and has replicated the log up to its current end.
    async fn wait_until_ready(&self, target: u64) -> Result<(), Rejection> {
        let held = self.last_log_index();
        let peer = self.peer(target).ok_or(Rejection::BadLeaderTransferee)?;
        let ready = async {
            loop {
                if self.matched(target).is_some_and(|matched| matched >= held)
                    && let Ok(mut client) = self.dialer.client(&peer)
                    && client
                        .identify(wire::IdentifyRequest { asker: 0 })
                        .await
                        .is_ok()
                {
                    return;
                }
                tokio::time::sleep(READY_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(
            2 * self.settings.election_timeout + self.dialer.allowance(),
            ready,
        )
        .await
        .map_err(|_| Rejection::Timeout)
    }

    /// Transfers the leadership, shuts Raft down, and writes deferred Lease renewals. A member that
    /// has failed skips the transfer: the sooner it exits, the sooner another is elected.
    pub async fn stop(&self) {
        if self.leadership().is_leader && self.failure().is_none() {
            let voters = self
                .members()
                .into_iter()
                .filter(|(id, _, learner)| *id != self.settings.id && !learner);
            let mut voters: Vec<u64> = voters.map(|(id, ..)| id).collect();
            voters.sort_by_key(|id| self.is_witness(*id));
            for successor in voters {
                let handed =
                    tokio::time::timeout(HANDOVER_TIMEOUT, self.move_leader(successor)).await;
                tracing::info!(
                    to = format!("{successor:x}"),
                    ?handed,
                    "leadership transferred"
                );
                if !self.leadership().is_leader {
                    break;
                }
            }
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
        if let Err(error) = self.log.write_deferred().await {
            tracing::warn!(%error, "the last renewals of Leases are lost");
        }
    }

    /// Waits until the member fails fatally, for instance by a disk error, and returns the cause.
    /// It polls, because openraft's metrics change with every write and watching them would wake a
    /// thread each time.
    ///
    /// The same poll checks for [`stalls`]. It belongs on the main thread, because a worker that
    /// blocks can take a task with it.
    pub async fn failed(&self) -> String {
        let (mut metrics, mut stalls) = (self.raft.server_metrics(), stalls::Monitor::new(self));
        loop {
            if let Some(cause) = self.failure() {
                return cause;
            }
            // A core that panics reports nothing. It only drops its end of the channel.
            if let Some(Err(_)) = metrics.changed().now_or_never() {
                return self
                    .failure()
                    .unwrap_or_else(|| "Raft's core has ended".to_owned());
            }
            keelson_process::next_poll(FAILURE_POLL_INTERVAL).await;
            stalls.poll().await;
            self.poll_witnesses().await;
        }
    }

    /// Returns the cause if the database is damaged or openraft has stopped with a fatal error.
    pub fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let raft_error = || {
            metrics
                .borrow_watched()
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string)
        };
        self.machine
            .damage()
            .cause()
            .map(str::to_owned)
            .or_else(raft_error)
    }
}

/// Publishes each change of openraft's leader, term and membership to the rest of the member, until
/// openraft stops.
async fn follow_leadership(consensus: &Consensus) {
    let mut metrics = consensus.raft.server_metrics();
    loop {
        let now = {
            let metrics = metrics.borrow_watched();
            let is_only_member = metrics
                .membership_config
                .nodes()
                .all(|(id, _)| *id == metrics.id);
            consensus
                .log
                .progress()
                .lone_writes
                .set_only_member(is_only_member);
            // Ticks are for heartbeats and elections. Eighty a second were most of what an idle
            // cluster computed.
            consensus
                .raft
                .runtime_config()
                .tick(!(is_only_member && metrics.state == ServerState::Leader));
            consensus.dialer.set_peers(
                metrics
                    .membership_config
                    .nodes()
                    .map(|(id, peer)| (*id, peer.clone()))
                    .collect(),
            );
            Leadership {
                leader: metrics.current_leader,
                term: metrics.vote.leader_id.term,
                is_leader: metrics.current_leader == Some(metrics.id)
                    && metrics.state == ServerState::Leader,
                is_learner: metrics.state == ServerState::Learner,
            }
        };
        consensus.leadership.send_if_modified(|known| {
            let changed = *known != now;
            if changed && (known.leader, known.term) != (now.leader, now.term) {
                tracing::info!(
                    leader = now.leader.map(|id| format!("{id:x}")),
                    term = now.term,
                    "leadership"
                );
                crate::metrics::LEADER_CHANGES.add(&[], now.leader.is_some().into());
            }
            *known = now;
            changed
        });
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
