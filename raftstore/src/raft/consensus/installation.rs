//! Keeps a follower from installing a snapshot that its log makes needless.

use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::Consensus;
use crate::raft::machine::MachineSnapshot;
use crate::raft::types::{LogId, TypeConfig, Vote};

impl Consensus {
    /// Installs a snapshot from the leader, unless the log already has its last entry. Returns this
    /// member's vote. If that is the sender's, everything up to the snapshot's end is on this
    /// member's disk.
    pub async fn install_snapshot(
        &self,
        vote: Vote,
        snapshot: MachineSnapshot,
    ) -> Result<Vote, Fatal<TypeConfig>> {
        // Between the probe and the installation, neither entries nor another snapshot may carry
        // the log past this one's end.
        let _alone = self.installing.write().await;
        match self.probe(vote, snapshot.meta.last_log_id).await? {
            Ok(_) => Ok(vote),
            Err(AppendError::HigherVote(higher)) => Ok(higher),
            Err(AppendError::Conflict { .. }) => {
                Ok(self.raft.install_full_snapshot(vote, snapshot).await?.vote)
            }
        }
    }

    /// Checks whether the log has `prev_log_id`, by an append without entries. The append succeeds
    /// only once everything that was accepted earlier is on disk.
    async fn probe(
        &self,
        vote: Vote,
        prev_log_id: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, Fatal<TypeConfig>> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.raft
            .append_entries(request)
            .await
            .map_err(|error| error.into_fatal().unwrap_or(Fatal::Stopped))
    }
}
