//! Changes of the membership, on the leader and by way of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keelson_grpc::raft as wire;
use keelson_grpc::raft::change_members_request::Change;
use keelson_grpc::repair::{ReplaceRequest, ReplaceResponse};
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tonic::Status;

use super::consensus::Consensus;
use super::types::{Peer, TypeConfig};
use crate::rejection::Rejection;

/// How long a membership check waits for a read barrier, or for another member to identify itself.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

type ChangeError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn to_rejection(error: ChangeError) -> Rejection {
    match error {
        RaftError::Fatal(_) => Rejection::Stopped,
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Rejection::NotLeader,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            tracing::warn!(%error, "a change of the members is refused");
            match error {
                ChangeMembershipError::LearnerNotFound(_) => Rejection::MemberNotFound,
                _ => Rejection::NotEnoughStarted,
            }
        }
        RaftError::APIError(_) => Rejection::LeaderChanged,
    }
}

impl Consensus {
    /// Returns whether the member `id` has ever taken part in the cluster, or `None` if that cannot
    /// be determined now.
    pub(super) async fn knows(&self, id: u64) -> Option<bool> {
        let has_taken_part = || {
            let was_introduced = self.machine().state().members.contains_key(&id);
            was_introduced || self.matched(id).is_some_and(|index| index > 0)
        };
        if has_taken_part() {
            return Some(true);
        }
        // This member may not have applied all committed entries yet.
        let passed = tokio::time::timeout(CHECK_TIMEOUT, self.read_barrier()).await;
        matches!(passed, Ok(Ok(()))).then(has_taken_part)
    }

    /// Changes the membership or moves the leadership. A follower forwards the change to the
    /// leader. `voter` says whether an added member becomes a voter or stays a learner.
    pub async fn change_members(&self, change: Change, voter: bool) -> Result<(), Status> {
        let leadership = self.leadership();
        let leader = leadership.leader.ok_or(Rejection::NoLeader)?;
        if !leadership.is_leader {
            let peer = self.peer(leader).ok_or(Rejection::NoLeader)?;
            let cluster_id = self.cluster_id();
            let request = wire::ChangeMembersRequest {
                cluster_id,
                change: Some(change),
                voter,
            };
            return self
                .dialer()
                .client(&peer)?
                .change_members(request)
                .await
                .map(drop);
        }
        let peer = |node: wire::Node| {
            (
                node.id,
                Peer {
                    name: node.name,
                    urls: node.peer_urls,
                },
            )
        };
        let outcome = match change {
            Change::Add(node) => {
                let (id, peer) = peer(node);
                self.add_member_here(id, peer, voter).await
            }
            Change::Remove(id) => self.remove_member_here(id).await,
            Change::Promote(id) => self.promote_member_here(id).await,
            Change::Update(node) => {
                let (id, peer) = peer(node);
                self.update_member_here(id, peer).await
            }
            Change::MoveLeader(id) => self.move_leader(id).await,
        };
        Ok(outcome?)
    }

    /// Adds a member as a learner, on the leader. With `voter` it is promoted at once, as in etcd:
    /// the operator starts it next.
    pub(super) async fn add_member_here(
        &self,
        id: u64,
        peer: Peer,
        voter: bool,
    ) -> Result<(), Rejection> {
        let members = self.members();
        if members.iter().any(|(known, _, _)| *known == id) {
            return Err(Rejection::MemberExists);
        }
        if members
            .iter()
            .any(|(_, known, _)| known.urls.iter().any(|url| peer.urls.contains(url)))
        {
            return Err(Rejection::PeerUrlExists);
        }
        self.raft
            .add_learner(id, peer, false)
            .await
            .map_err(to_rejection)?;
        if voter {
            self.promote(id).await
        } else {
            Ok(())
        }
    }

    /// Promotes a learner to a voter, on the leader. Fails unless the learner has caught up.
    pub(super) async fn promote_member_here(&self, id: u64) -> Result<(), Rejection> {
        let members = self.members();
        let (.., is_learner) = members
            .iter()
            .find(|(known, _, _)| *known == id)
            .ok_or(Rejection::MemberNotFound)?;
        if !is_learner {
            return Err(Rejection::MemberNotLearner);
        }
        if !self.is_in_sync(id) {
            return Err(Rejection::LearnerNotReady);
        }
        self.promote(id).await
    }

    /// Makes a learner a voter, without checking that it has caught up.
    async fn promote(&self, id: u64) -> Result<(), Rejection> {
        let voters = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
        self.raft
            .change_membership(voters, true)
            .await
            .map(drop)
            .map_err(to_rejection)
    }

    /// Finishes an interrupted change of the voters.
    ///
    /// Unless all old and new quorums overlap, openraft takes two steps, and only its caller takes
    /// the second. If the caller is cancelled or the leader is lost, every write needs a quorum of
    /// both the old and the new voters until the change is finished.
    pub(crate) async fn leave_joint_configuration(&self) {
        if self
            .raft
            .change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false)
            .await
            .is_ok()
        {
            tracing::warn!("finished a change of the members that was cut short");
        }
    }

    /// Removes several voters in one change, which takes a joint configuration.
    #[cfg(test)]
    pub(crate) async fn remove_voters(&self, gone: BTreeSet<u64>) -> Result<(), Rejection> {
        self.raft
            .change_membership(ChangeMembers::RemoveVoters(gone), false)
            .await
            .map(drop)
            .map_err(to_rejection)
    }

    /// Returns true if the learner has replicated nine tenths of the leader's log, which is etcd's
    /// rule.
    fn is_in_sync(&self, id: u64) -> bool {
        let last = self.last_log_index();
        self.matched(id)
            .is_some_and(|matched| matched * 10 >= last * 9)
    }

    /// Returns the highest log index that is known to be replicated to the member `id`. Returns
    /// `None` unless this member leads.
    pub(super) fn matched(&self, id: u64) -> Option<u64> {
        use openraft::async_runtime::watch::WatchReceiver as _;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .replication
            .as_ref()?
            .get(&id)
            .cloned()
            .flatten()
            .map(|matched| matched.index)
    }

    /// Removes a voter or a learner, on the leader.
    pub(super) async fn remove_member_here(&self, id: u64) -> Result<(), Rejection> {
        let members = self.members();
        let (.., is_learner) = members
            .iter()
            .find(|(known, _, _)| *known == id)
            .ok_or(Rejection::MemberNotFound)?;
        let gone = BTreeSet::from([id]);
        let change = if *is_learner {
            ChangeMembers::RemoveNodes(gone)
        } else {
            ChangeMembers::RemoveVoters(gone)
        };
        self.raft
            .change_membership(change, false)
            .await
            .map(drop)
            .map_err(to_rejection)
    }

    /// Replaces a member that has lost its log with a new learner, in one change on the leader.
    /// Fails with `Aborted` and the reason if the member must not be replaced.
    pub async fn replace_member_here(
        &self,
        request: &ReplaceRequest,
    ) -> Result<ReplaceResponse, Status> {
        if !self.leadership().is_leader {
            return Err(Rejection::NotLeader.into());
        }
        // The caller deletes its data on this response, so the other members must be a quorum,
        // which has every committed entry.
        self.read_barrier().await?;
        let state = self.machine().state();
        let is_asker = |(id, peer, _): &(u64, Peer, bool)| {
            let name = state
                .members
                .get(id)
                .map_or(&peer.name, |attributes| &attributes.name);
            let is_there = peer.urls.iter().any(|url| request.peer_urls.contains(url));
            *id == request.lost_id || is_there && (name.is_empty() || *name == request.name)
        };
        let is_unused = |(id, _, is_learner): &(u64, Peer, bool)| {
            *is_learner && !state.members.contains_key(id) && self.matched(*id).is_none()
        };
        // An unused learner was added by an earlier attempt, or by an operator.
        let (unused, lost): (Vec<_>, Vec<_>) = self
            .members()
            .into_iter()
            .filter(is_asker)
            .partition(is_unused);
        if ![0, self.cluster_id()].contains(&request.cluster_id)
            && (unused.is_empty() || !lost.is_empty())
        {
            return Err(Status::aborted(
                "the others are another cluster, as after a restore or a recovery",
            ));
        }
        if unused.is_empty() && lost.is_empty() {
            return Err(Status::aborted("this member was removed from the cluster"));
        }
        let mut changes = Vec::new();
        for (id, peer, is_learner) in &lost {
            let mut client = self.dialer().client(peer)?;
            let identified = tokio::time::timeout(
                CHECK_TIMEOUT,
                client.identify(wire::IdentifyRequest { asker: 0 }),
            )
            .await;
            if identified
                .is_ok_and(|response| response.is_ok_and(|response| !response.get_ref().is_young))
            {
                return Err(Status::aborted(format!(
                    "a member with data runs at {}",
                    peer.urls.join(",")
                )));
            }
            let gone = BTreeSet::from([*id]);
            changes.push(if *is_learner {
                ChangeMembers::RemoveNodes(gone)
            } else {
                ChangeMembers::RemoveVoters(gone)
            });
        }
        let member_id = unused
            .first()
            .map_or_else(|| rand::random_range(1..=u64::MAX), |(id, ..)| *id);
        if !lost.is_empty() {
            let peer = Peer {
                name: request.name.clone(),
                urls: request.peer_urls.clone(),
            };
            changes.push(ChangeMembers::AddNodes(BTreeMap::from([(member_id, peer)])));
            tracing::warn!(
                name = request.name,
                "replacing a member that has lost its data"
            );
            self.raft
                .change_membership(ChangeMembers::Batch(changes), false)
                .await
                .map_err(to_rejection)?;
        }
        let was_voter = lost.iter().any(|(.., is_learner)| !is_learner);
        Ok(ReplaceResponse {
            cluster_id: self.cluster_id(),
            member_id,
            was_voter,
        })
    }

    /// Changes a member's peer URLs, on the leader. An empty name keeps the old name.
    pub(super) async fn update_member_here(
        &self,
        id: u64,
        mut peer: Peer,
    ) -> Result<(), Rejection> {
        let known = self.peer(id).ok_or(Rejection::MemberNotFound)?;
        if peer.name.is_empty() {
            peer.name = known.name;
        }
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, peer)]));
        self.raft
            .change_membership(change, true)
            .await
            .map(drop)
            .map_err(to_rejection)
    }
}
