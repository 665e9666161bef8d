//! The store's voters, and which sets of them are a quorum.

use std::collections::{BTreeMap, BTreeSet};

use keelson_grpc::promises::Membership;
use serde::{Deserialize, Serialize};

/// On a node that has needed a lease: the [`Voters`].
pub const VOTERS: &str = "keelson.dev/voters";
/// An annotation of a node with fenced pods, while the voters that respond would be no quorum
/// without the node's machine.
pub const NEEDED_FOR_QUORUM: &str = "keelson.dev/needed-for-quorum";
/// The number of voters that fencing needs. With fewer, the loss of any voter would stop all fenced
/// pods, and nothing could replace them.
const MIN_VOTERS: usize = 3;

/// The voters that a node asks first. The node counts a quorum by the membership in the promises,
/// so a stale list cannot make a false quorum.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Voters {
    pub cluster: u64,
    pub urls: BTreeSet<String>,
}

impl Voters {
    /// Lists the voters of a membership, except for voters on loopback: they share one machine, and
    /// no other machine reaches them.
    pub fn new(membership: &Membership) -> Voters {
        let urls = urls(membership)
            .filter(|url| !url.starts_with("https://127."))
            .collect();
        Voters {
            cluster: membership.cluster_id,
            urls,
        }
    }

    pub fn of(annotations: &Option<BTreeMap<String, String>>) -> Option<Voters> {
        serde_json::from_str(annotations.as_ref()?.get(VOTERS)?).ok()
    }

    pub fn are_enough(&self) -> bool {
        self.urls.len() >= MIN_VOTERS
    }
}

pub fn urls(membership: &Membership) -> impl Iterator<Item = String> {
    membership
        .sets
        .iter()
        .flat_map(|set| &set.voters)
        .map(|voter| voter.url.clone())
}

/// Returns true if the voters whose URL satisfies `those` are a quorum.
pub fn is_quorum(membership: &Membership, those: impl Fn(&str) -> bool) -> bool {
    membership.sets.iter().all(|set| {
        set.voters.iter().filter(|voter| those(&voter.url)).count() > set.voters.len() / 2
    })
}

/// Returns the highest value that a quorum has reached. `value` takes a voter's ID.
pub(crate) fn reached<T: Ord>(
    membership: &Membership,
    value: impl Fn(u64) -> Option<T>,
) -> Option<T> {
    let of_majorities = membership.sets.iter().map(|set| {
        let mut values: Vec<T> = set
            .voters
            .iter()
            .filter_map(|voter| value(voter.id))
            .collect();
        values.sort();
        values.into_iter().rev().nth(set.voters.len() / 2)
    });
    of_majorities.min().flatten()
}
