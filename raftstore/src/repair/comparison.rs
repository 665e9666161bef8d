//! Members compare their keys while they run. That finds what a member's own checks cannot: a loss
//! from before it kept a digest, or a bug that has made it apply something else. It also reads
//! every value, and so finds damage that nobody has asked for yet.

use std::sync::Arc;
use std::time::Duration;

use keelson_grpc::etcdserverpb::AlarmType;
use keelson_grpc::repair::{FingerprintRequest, FingerprintResponse};
use keelson_process::BoxError;
use tokio::time::Instant;

use super::record::{Phase, RecordFile};
use crate::metrics::COMPARISONS;
use crate::raft::{Consensus, off_thread};

const INTERVAL: Duration = Duration::from_secs(60);
/// While no quorum has agreed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause is at least so many times as long as this member's own pass, which bounds the cost in
/// a large store.
const PAUSE_FACTOR: u32 = 500;
const RETRY_PAUSE_FACTOR: u32 = 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// A voter of a release that cannot compare keys will decide a tie once it is upgraded, and may be
/// down for so long meanwhile.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// A quorum has what this member has.
    Agreed,
    /// A quorum has the same, and this member has not.
    Outvoted(FingerprintResponse),
    /// Members differ, and no quorum tells who is right.
    Tied,
    /// Members differ, and a voter that could tell who is right has yet to be upgraded.
    Postponed,
    /// Too few have responded.
    Unknown,
}

fn decide(
    voters: usize,
    own: FingerprintResponse,
    others: &[FingerprintResponse],
    has_old_voter: bool,
) -> Outcome {
    let have = |fingerprint: &FingerprintResponse| {
        others.iter().filter(|other| *other == fingerprint).count()
    };
    if have(&own) + 1 > voters / 2 {
        return Outcome::Agreed;
    }
    match others.iter().find(|other| have(other) > voters / 2) {
        Some(quorum) => Outcome::Outvoted(*quorum),
        None if have(&own) == others.len() => Outcome::Unknown,
        None if has_old_voter && others.len() + 1 < voters => Outcome::Postponed,
        None => Outcome::Tied,
    }
}

/// Returns when this member is found wrong, which ends it.
pub async fn compare_regularly(consensus: &Consensus, record: &Arc<RecordFile>) {
    let mut saw_old_voter = None;
    while consensus.machine().damage().cause().is_none() {
        let pause = match compare(consensus, record, &mut saw_old_voter).await {
            Ok((Outcome::Agreed, took)) => INTERVAL.max(took * PAUSE_FACTOR),
            Ok((_, took)) => RETRY_INTERVAL.max(took * RETRY_PAUSE_FACTOR),
            Err(error) => {
                tracing::debug!(%error, "this member cannot compare its keys with the others' now");
                RETRY_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Also returns how long this member's own pass took.
async fn compare(
    consensus: &Consensus,
    record: &Arc<RecordFile>,
    saw_old_voter: &mut Option<Instant>,
) -> Result<(Outcome, Duration), BoxError> {
    let voters: Vec<_> = consensus
        .members()
        .into_iter()
        .filter(|(.., is_learner)| !is_learner)
        .collect();
    if voters.iter().all(|(id, ..)| *id != consensus.id()) {
        return Ok((Outcome::Unknown, Duration::ZERO));
    }
    if voters.len() == 1 {
        consensus
            .set_alarm(consensus.id(), AlarmType::Corrupt, false)
            .await?;
        return Ok((Outcome::Agreed, Duration::ZERO));
    }
    // A member that is catching up can pass through heartbeats that were logged without their
    // values.
    consensus.read_barrier().await?;
    let machine = consensus.machine().clone();
    let pinned = off_thread::run(move || machine.pinned_state()).await?;
    let (index, revision) = (pinned.state.applied_index(), pinned.state.revision);
    let request = FingerprintRequest {
        cluster_id: consensus.cluster_id(),
        index,
        revision,
    };
    let asked =
        voters
            .iter()
            .filter(|(id, ..)| *id != consensus.id())
            .map(|(_, peer, _)| async move {
                let mut client = consensus.dialer().repair_client(peer).ok()?;
                tokio::time::timeout(RESPONSE_TIMEOUT, client.fingerprint(request))
                    .await
                    .ok()
            });
    let mut others = Vec::new();
    for response in futures::future::join_all(asked).await.into_iter().flatten() {
        match response {
            Ok(response) => others.push(response.into_inner()),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                *saw_old_voter = Some(Instant::now())
            }
            Err(_) => {}
        }
    }
    if others.is_empty() {
        return Ok((Outcome::Unknown, Duration::ZERO));
    }
    let began = Instant::now();
    let own = off_thread::run(move || pinned.fingerprint(revision)).await??;
    let has_old_voter = saw_old_voter.is_some_and(|seen| seen.elapsed() < UPGRADE_TIMEOUT);
    let (outcome, took) = (
        decide(voters.len(), own, &others, has_old_voter),
        began.elapsed(),
    );
    match outcome {
        Outcome::Agreed => {
            COMPARISONS.inc(&["equal"]);
            consensus
                .set_alarm(consensus.id(), AlarmType::Corrupt, false)
                .await?;
        }
        Outcome::Outvoted(quorum) => {
            let cause = format!(
                "this member's {} keys at revision {revision} differ from the {} of a quorum",
                own.keys, quorum.keys
            );
            let (record, recorded) = (record.clone(), cause.clone());
            off_thread::run(move || record.enter(Phase::Outvoted, Some(&recorded))).await?;
            consensus.machine().damage().report(cause);
        }
        Outcome::Tied => {
            COMPARISONS.inc(&["different"]);
            tracing::error!(
                revision,
                ?own,
                ?others,
                "the members' keys differ, and no quorum tells who is right"
            );
            consensus
                .set_alarm(consensus.id(), AlarmType::Corrupt, true)
                .await?;
        }
        Outcome::Postponed => {
            COMPARISONS.inc(&["different"]);
            tracing::error!(
                revision,
                ?own,
                ?others,
                "the members' keys differ: upgrade the other servers, so that a quorum can tell who is right"
            );
        }
        Outcome::Unknown => {}
    }
    Ok((outcome, took))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quorum_decides_who_is_wrong() {
        let [own, other, third] = [1, 2, 3].map(|hash| FingerprintResponse { keys: 9, hash });
        let table: [(usize, &[FingerprintResponse], Outcome); 10] = [
            (2, &[own], Outcome::Agreed),
            (2, &[other], Outcome::Tied),
            (3, &[own, other], Outcome::Agreed),
            (3, &[other], Outcome::Tied),
            (3, &[other, other], Outcome::Outvoted(other)),
            (3, &[other, third], Outcome::Tied),
            (4, &[own, other, other], Outcome::Tied),
            (5, &[own], Outcome::Unknown),
            (5, &[other, other], Outcome::Tied),
            (5, &[own, other, other, other], Outcome::Outvoted(other)),
        ];
        for (voters, others, expected) in table {
            assert_eq!(
                decide(voters, own, others, false),
                expected,
                "{voters} {others:?}"
            );
        }
    }

    #[test]
    fn a_tie_waits_for_a_voter_that_is_not_upgraded_yet() {
        let [own, other, third] = [1, 2, 3].map(|hash| FingerprintResponse { keys: 9, hash });
        assert_eq!(decide(3, own, &[other], true), Outcome::Postponed);
        assert_eq!(
            decide(3, own, &[other, other], true),
            Outcome::Outvoted(other)
        );
        assert_eq!(decide(3, own, &[other, third], true), Outcome::Tied);
    }
}
