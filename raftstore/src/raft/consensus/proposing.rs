//! Proposes commands: on the leader directly, and otherwise through it.

use std::time::Duration;

use keelson_grpc::etcdserverpb::alarm_request::AlarmAction;
use keelson_grpc::etcdserverpb::{AlarmRequest, AlarmType};
use keelson_grpc::raft as wire;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::impls::ProgressResponder;
use tokio::sync::oneshot;

use super::forward::{Delivery, Forwarded};
use super::{
    Consensus, LARGE_PROPOSAL_BYTES, Leadership, MAX_RETRY_DELAY, MIN_RETRY_DELAY, NotServed,
    READY_POLL_INTERVAL,
};
use crate::raft::proposer::Proposed;
use crate::raft::types::{Command, Peer, TypeConfig};
use crate::raft::watch;
use crate::rejection::Rejection;

impl Consensus {
    /// Commits a command and returns the outcome of applying it. A follower forwards the command to
    /// the leader.
    pub async fn propose(&self, message: wire::Command) -> Result<wire::Outcome, Rejection> {
        // A command that is nested too deeply to be decoded again must not enter the log.
        let command = Command::new(&message).map_err(|_| Rejection::RequestTooLarge)?;
        drop(message);
        if command.encoded.len() > self.settings.max_request_bytes {
            return Err(Rejection::RequestTooLarge);
        }
        let timeout = self.timeout();
        let _pending = crate::metrics::PROPOSALS_PENDING.hold(&[]);
        let outcome = tokio::time::timeout(timeout, self.commit(command))
            .await
            .unwrap_or(Err(Rejection::Timeout));
        outcome.inspect_err(|_| crate::metrics::PROPOSALS_FAILED.inc(&[]))
    }

    /// Raises or clears a member's alarm through Raft. Does nothing if the alarm is in that state
    /// already.
    pub async fn set_alarm(
        &self,
        member_id: u64,
        alarm: AlarmType,
        is_raised: bool,
    ) -> Result<(), Rejection> {
        if self
            .machine
            .state()
            .alarms
            .contains(&(member_id, alarm as i32))
            == is_raised
        {
            return Ok(());
        }
        let action = if is_raised {
            AlarmAction::Activate
        } else {
            AlarmAction::Deactivate
        };
        let request = AlarmRequest {
            action: action as i32,
            member_id,
            alarm: alarm as i32,
        };
        self.propose(wire::Command {
            change: Some(wire::command::Change::Alarm(request)),
        })
        .await
        .map(drop)
    }

    /// Returns the request timeout, which is etcd's: five seconds plus two election timeouts.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.settings.election_timeout
    }

    /// Appends the command here or forwards it to the leader, and returns its outcome. Retries only
    /// while the command is certain not to be in any log.
    async fn commit(&self, command: Command) -> Result<wire::Outcome, Rejection> {
        let bytes = command.encoded.len();
        let _reserved = if bytes >= LARGE_PROPOSAL_BYTES {
            Some(self.large_proposals.reserve(bytes).await)
        } else {
            None
        };
        let mut leadership = self.leadership.subscribe();
        loop {
            leadership.mark_unchanged();
            let leader = match self.append_with_retry(command.clone()).await {
                Ok((outcome, _)) => return Ok(outcome),
                Err(NotServed::Refused(rejection)) => return Err(rejection),
                Err(NotServed::NotLeader(leader)) => leader,
            };
            let Some(leader) = leader else {
                self.wait_for_leader(&mut leadership).await?;
                continue;
            };
            let (response, outcome) = oneshot::channel();
            let forwarded = Forwarded {
                leader,
                command: command.clone(),
                response,
            };
            self.forwarder
                .try_send(forwarded)
                .map_err(|_| Rejection::TooManyRequests)?;
            match outcome.await.map_err(|_| Rejection::Stopped)? {
                Delivery::Responded(outcome) => return Ok(outcome),
                Delivery::Unknown => return Err(Rejection::LeaderChanged),
                Delivery::NotSent => self.wait_for_leader(&mut leadership).await?,
            }
        }
    }

    /// Appends the command if this member leads, waits until it is applied, and returns its outcome
    /// and log index.
    async fn append(&self, command: Command) -> Result<(wire::Outcome, u64), NotServed> {
        let (responder, response) = ProgressResponder::complete_only();
        let sent = self.proposer.send(Proposed { command, responder }).await;
        sent.map_err(|_| NotServed::Refused(Rejection::Stopped))?;
        match response
            .await
            .map_err(|_| NotServed::Refused(Rejection::Stopped))?
        {
            Ok(response) => Ok((response.data.0, response.log_id.index)),
            Err(ClientWriteError::ForwardToLeader(forward)) => {
                Err(NotServed::NotLeader(self.forwarding_target(forward)))
            }
            Err(error) => {
                tracing::debug!(%error, "it is unknown whether a command was committed");
                Err(NotServed::Refused(Rejection::LeaderChanged))
            }
        }
    }

    /// Calls [`Self::append`], and retries with back-off while this member is a new leader that no
    /// quorum has acknowledged yet. openraft rejects proposals during that moment, and does not
    /// signal its end.
    async fn append_with_retry(&self, command: Command) -> Result<(wire::Outcome, u64), NotServed> {
        let mut pause = MIN_RETRY_DELAY;
        loop {
            match self.append(command.clone()).await {
                Err(NotServed::NotLeader(None))
                    if self.leadership().is_leader && pause <= MAX_RETRY_DELAY =>
                {
                    tokio::time::sleep(pause).await;
                    pause *= 2;
                }
                outcome => return outcome,
            }
        }
    }

    /// Commits a command only if this member still leads in `term`. Unlike [`Self::propose`] it
    /// never forwards, because a decision that rests on one leader's knowledge must not reach
    /// another leader.
    pub async fn propose_as_leader(
        &self,
        term: u64,
        message: wire::Command,
    ) -> Result<wire::Outcome, Rejection> {
        let (responder, response) = ProgressResponder::complete_only();
        let command = Command::new(&message).map_err(|_| Rejection::RequestTooLarge)?;
        let sent = self
            .raft
            .write(command)
            .with_leader(term)
            .responder(responder)
            .await;
        sent.map_err(|_| Rejection::Stopped)?;
        let response = tokio::time::timeout(self.timeout(), response)
            .await
            .map_err(|_| Rejection::Timeout)?;
        match response.map_err(|_| Rejection::Stopped)? {
            Ok(response) => Ok(response.data.0),
            Err(_) => Err(Rejection::LeaderChanged),
        }
    }

    /// Returns the leader to which openraft redirects, or `None` if that is unknown or is this
    /// member.
    fn forwarding_target(&self, forward: ForwardToLeader<TypeConfig>) -> Option<Peer> {
        let id = forward.leader_id.filter(|id| *id != self.settings.id)?;
        forward.leader_node.or_else(|| self.peer(id))
    }

    /// Awaits a response from `leader`, but fails with `LeaderChanged` if another member becomes
    /// the leader first. A leader that hangs keeps its connections open for seconds.
    pub(in crate::raft) async fn unless_replaced<T>(
        &self,
        leader: &Peer,
        response: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Result<T, tonic::Status> {
        let replaced = async {
            // Most responses arrive within this time, even from a leader that has just transferred
            // its leadership.
            tokio::time::sleep(self.settings.election_timeout / 2).await;
            while self
                .leadership()
                .leader
                .and_then(|id| self.peer(id))
                .is_none_or(|now| now == *leader)
            {
                tokio::time::sleep(READY_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            response = response => response,
            () = replaced => Err(Rejection::LeaderChanged.into()),
        }
    }

    /// Waits up to three election timeouts for the leadership to change. Fails with `NoLeader` if
    /// it does not and no leader is known.
    pub(super) async fn wait_for_leader(
        &self,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> Result<(), Rejection> {
        let timeout = 3 * self.settings.election_timeout;
        match tokio::time::timeout(timeout, leadership.changed()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(Rejection::Stopped),
            Err(_) if self.leadership().leader.is_some() => Ok(()),
            Err(_) => Err(Rejection::NoLeader),
        }
    }

    /// Commits the commands that a follower forwarded. Returns their outcomes in order, and the
    /// highest log index among them.
    pub(in crate::raft) async fn propose_for_follower(
        &self,
        commands: Vec<Command>,
    ) -> Result<(Vec<wire::Outcome>, u64), Rejection> {
        let appended = futures::future::join_all(
            commands
                .into_iter()
                .map(|command| self.append_with_retry(command)),
        )
        .await;
        let mut outcomes = Vec::with_capacity(appended.len());
        let mut highest = 0;
        for appended in appended {
            let rejection = match appended {
                Ok((outcome, index)) => {
                    highest = highest.max(index);
                    outcomes.push(outcome);
                    continue;
                }
                Err(NotServed::NotLeader(_)) => Rejection::LeaderChanged,
                Err(NotServed::Refused(rejection)) => rejection,
            };
            outcomes.push(wire::Outcome {
                result: Some(wire::outcome::Result::Rejection(rejection.into())),
            });
        }
        Ok((outcomes, highest))
    }
}
