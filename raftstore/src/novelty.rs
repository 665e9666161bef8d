//! Whether a founding member without data is new, or has lost what it had.
//!
//! The flags alone do not tell: both are started with the same ones, and both have the same id. But
//! one that has lost its vote and its entries must not take part under that id again: it could vote
//! a second time in a term, and make a quorum for a history without the entries that it
//! acknowledged. So it asks the others first. (etcd asks, too, and goes on when nobody responds.)
//!
//! It is new if a member with a history says so, after a read of what is committed; or if so many
//! members are as young as this one that all of them together are a quorum, for then no quorum has
//! a history that this member was needed for. What is not seen: a member that was lost within the
//! moments between its first vote and its introduction to the others, and one that is lost while
//! another founding member, on which nothing was ever stored, comes for the first time and the rest
//! is away.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use keelson_grpc::raft as wire;

use crate::Error;
use crate::disk::Identity;
use crate::raft::{Dialer, Peer};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);
/// How often the log says what is waited for.
const REMINDER: Duration = Duration::from_secs(5);

/// What one of the others says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Young,
    Knows(bool),
    OtherCluster(u64),
    /// It does not respond, or cannot tell at present.
    Nothing,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    New,
    Wiped,
    OtherCluster(u64),
    AskAgain,
}

fn check(founders: usize, responses: &[Reply]) -> Verdict {
    if responses.contains(&Reply::Knows(true)) {
        return Verdict::Wiped;
    }
    let other = |response: &Reply| match response {
        Reply::OtherCluster(id) => Some(*id),
        _ => None,
    };
    if let Some(id) = responses.iter().find_map(other) {
        return Verdict::OtherCluster(id);
    }
    let young = 1 + responses
        .iter()
        .filter(|response| **response == Reply::Young)
        .count();
    if responses.contains(&Reply::Knows(false)) || young > founders / 2 {
        Verdict::New
    } else {
        Verdict::AskAgain
    }
}

async fn ask(dialer: &Dialer, identity: &Identity, other: &Peer) -> Reply {
    let Ok(mut client) = dialer.client(other) else {
        return Reply::Nothing;
    };
    let asked = client.identify(wire::IdentifyRequest {
        asker: identity.member_id,
    });
    let Ok(Ok(response)) = tokio::time::timeout(RESPONSE_TIMEOUT, asked).await else {
        return Reply::Nothing;
    };
    let response = response.into_inner();
    match (response.knows_asker, response.is_young) {
        _ if response.cluster_id != identity.cluster_id => Reply::OtherCluster(response.cluster_id),
        (Some(knows), _) => Reply::Knows(knows),
        (None, true) => Reply::Young,
        (None, false) => Reply::Nothing,
    }
}

/// A member that has taken part before, and must not go on without its data.
pub struct Wiped(pub Identity);

impl From<Wiped> for Error {
    fn from(
        Wiped(Identity {
            member_id, name, ..
        }): Wiped,
    ) -> Self {
        Error::Options(format!(
            "member {name} ({member_id:x}) has already been bootstrapped, and its data is gone"
        ))
    }
}

/// Returns when this member is known to be new or wiped. It asks until then: a founding member
/// alone can do nothing anyway.
pub async fn assure(
    dialer: &Dialer,
    identity: &Identity,
    founders: &BTreeMap<u64, Peer>,
) -> Result<Result<(), Wiped>, Error> {
    let others: Vec<&Peer> = founders
        .iter()
        .filter(|(id, _)| **id != identity.member_id)
        .map(|(_, peer)| peer)
        .collect();
    let mut reminded = Instant::now();
    loop {
        let asked = others.iter().map(|other| ask(dialer, identity, other));
        let responses = futures::future::join_all(asked).await;
        match check(founders.len(), &responses) {
            Verdict::New => return Ok(Ok(())),
            Verdict::Wiped => return Ok(Err(Wiped(identity.clone()))),
            Verdict::OtherCluster(other) => {
                return Err(Error::Options(format!(
                    "--initial-cluster and --initial-cluster-token make cluster {:x}, but a member that they name \
                     belongs to cluster {other:x}: to join that one, add this member there and start it with \
                     --initial-cluster-state existing",
                    identity.cluster_id
                )));
            }
            Verdict::AskAgain => {}
        }
        if reminded.elapsed() >= REMINDER {
            reminded = Instant::now();
            let names: Vec<&str> = others.iter().map(|other| other.name.as_str()).collect();
            tracing::info!(
                others = names.join(","),
                "no data here: waiting until the others tell whether this member is new"
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_new_by_a_quorum_of_young_ones_or_by_the_word_of_one_with_a_history() {
        use Reply::*;
        let table: [(&str, usize, &[Reply], Verdict); 10] = [
            ("alone of three", 3, &[Nothing, Nothing], Verdict::AskAgain),
            (
                "two young ones of three",
                3,
                &[Young, Nothing],
                Verdict::New,
            ),
            (
                "two young ones of five",
                5,
                &[Young, Nothing, Nothing, Nothing],
                Verdict::AskAgain,
            ),
            (
                "three young ones of five",
                5,
                &[Young, Young, Nothing, Nothing],
                Verdict::New,
            ),
            ("one of two", 2, &[Nothing], Verdict::AskAgain),
            ("late", 3, &[Knows(false), Nothing], Verdict::New),
            ("wiped", 3, &[Nothing, Knows(true)], Verdict::Wiped),
            (
                "wiped beside a young one",
                3,
                &[Young, Knows(true)],
                Verdict::Wiped,
            ),
            (
                "of another cluster",
                3,
                &[Young, OtherCluster(7)],
                Verdict::OtherCluster(7),
            ),
            (
                "wiped, and another cluster",
                3,
                &[OtherCluster(7), Knows(true)],
                Verdict::Wiped,
            ),
        ];
        for (name, founders, responses, expected) in table {
            assert_eq!(check(founders, responses), expected, "{name}");
        }
    }
}
