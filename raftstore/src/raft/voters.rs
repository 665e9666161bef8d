//! The voters, as a promise names them.

use keelson_grpc::promises::{Membership, Voter, VoterSet};
use openraft::async_runtime::watch::WatchReceiver as _;

use super::consensus::Consensus;

impl Consensus {
    /// Returns the last membership in this member's log, whether it is committed or not.
    pub fn voters(&self) -> Membership {
        let stored = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let url = |id| {
            stored
                .get_node(id)
                .and_then(|peer| peer.urls.first().cloned())
                .unwrap_or_default()
        };
        let sets = stored.membership().get_joint_config().iter();
        let sets = sets.map(|set| VoterSet {
            voters: set
                .iter()
                .map(|id| Voter {
                    id: *id,
                    url: url(id),
                })
                .collect(),
        });
        let index = stored.log_id().as_ref().map_or(0, |entry| entry.index);
        Membership {
            cluster_id: self.cluster_id(),
            index,
            sets: sets.collect(),
        }
    }
}
