//! Messages of a leader that are stale or needless, at seeded moments.

use std::sync::Arc;

use keelson_grpc::raft as wire;
use parking_lot::Mutex;
use rand::RngExt as _;

use super::carrier;
use super::cluster::{Cluster, Outcome, peer};
use super::net::Id;
use super::plan::Plan;
use super::runtime::seed_chance;
use crate::raft::{Consensus, Dialer};

fn holds(story: fn(&mut Cluster) -> Outcome) {
    for seed in 0..4 {
        seed_chance(seed);
        let mut cluster = Cluster::new(Plan {
            members: 3,
            ..Plan::of(seed)
        });
        let millis = cluster.random.random_range(1_500..2_000);
        assert_eq!(
            steps(&mut cluster, millis).and_then(|()| story(&mut cluster)),
            Ok(()),
            "seed {seed}"
        );
    }
}

fn steps(cluster: &mut Cluster, millis: u64) -> Outcome {
    (0..millis).try_for_each(|_| cluster.step())
}

fn consensus(cluster: &Cluster, id: Id) -> Arc<Consensus> {
    let requests = cluster.members[&id]
        .process
        .as_ref()
        .and_then(|process| process.requests());
    requests.expect("it runs").consensus().clone()
}

/// Runs on a member's runtime while the cluster lives.
fn finish<T: Send + 'static>(
    cluster: &mut Cluster,
    id: Id,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, String> {
    let outcome = Arc::new(Mutex::new(None));
    let told = outcome.clone();
    cluster.members[&id]
        .process
        .as_ref()
        .expect("it runs")
        .spawn(async move {
            let done = work.await;
            *told.lock() = Some(done);
        });
    for _ in 0..5_000 {
        cluster.step()?;
        if let Some(outcome) = outcome.lock().take() {
            return Ok(outcome);
        }
    }
    Err("no response".to_owned())
}

fn leader_and_follower(cluster: &Cluster) -> (Id, Id) {
    let leader = cluster.leader().expect("a leader");
    (leader, leader % 3 + 1)
}

fn cut_off(cluster: &Cluster, member: Id) {
    let others = cluster.members.keys().copied().filter(|id| *id != member);
    cluster.net().set_cut(
        others
            .flat_map(|other| [(other, member), (member, other)])
            .collect(),
    );
}

/// An older openraft's stream reads its vote and the commit index one after the other. The
/// simulation has one thread, so nothing can come between them, and the request is made here as
/// that stream would make it.
#[test]
fn a_commit_of_a_later_term_from_an_old_stream_commits_nothing() {
    fn story(cluster: &mut Cluster) -> Outcome {
        let (leader, follower) = leader_and_follower(cluster);
        cut_off(cluster, follower);
        steps(cluster, 100)?;
        let own = consensus(cluster, follower);
        let (term, index) = (own.leadership().term, own.last_log_index());
        let never_committed = wire::Entry {
            log_id: Some(wire::LogId {
                term,
                index: index + 1,
            }),
            payload: None,
        };
        let request = wire::AppendRequest {
            cluster_id: own.cluster_id(),
            target: follower,
            vote: Some(wire::Vote {
                term,
                node: leader,
                committed: true,
            }),
            previous: Some(wire::LogId { term, index }),
            leader_commit: Some(wire::LogId {
                term: term + 2,
                index: index + 5,
            }),
            entries: vec![never_committed],
        };
        let dialer =
            Dialer::with_connector(own.cluster_id(), carrier::connect(cluster.net(), follower));
        finish(cluster, follower, async move {
            let mut client = dialer.client(&peer(follower)).expect("a client");
            let mut responses = client
                .append(futures::stream::iter([request]))
                .await
                .expect("sent")
                .into_inner();
            responses.message().await.expect("a response");
        })?;
        steps(cluster, 100)?;
        match own.machine().applied_index() > index {
            true => Err("an entry that no quorum has was applied".to_owned()),
            false => Ok(()),
        }
    }
    holds(story);
}

/// A snapshot that the leader took a moment ago, to a follower with a slow disk that has been sent
/// the same as entries.
fn snapshot_of_what_is_on_its_way(cluster: &mut Cluster) -> Outcome {
    let (leader, follower) = leader_and_follower(cluster);
    cluster.members[&follower].disk.set_slowness(300);
    steps(cluster, 300)?;
    let (sender, receiver) = (consensus(cluster, leader), consensus(cluster, follower));
    for _ in 0..3 {
        let own = sender.clone();
        let (vote, snapshot) = finish(
            cluster,
            leader,
            async move { own.vote_and_snapshot().await },
        )?;
        let index = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        steps(cluster, 30)?;
        let own = receiver.clone();
        let written = finish(cluster, follower, async move {
            own.install_snapshot(vote, snapshot)
                .await
                .map_err(|error| error.to_string())?;
            Ok::<_, String>(
                own.log()
                    .progress()
                    .written
                    .load(std::sync::atomic::Ordering::Acquire),
            )
        })??;
        if written < index {
            return Err(format!(
                "a snapshot up to {index} was acknowledged with {written} on the disk"
            ));
        }
    }
    Ok(())
}

#[test]
fn a_needless_snapshot_is_acknowledged_only_when_its_entries_are_on_the_disk() {
    holds(snapshot_of_what_is_on_its_way);
}

/// openraft asserts in a debug build that its progress never goes back.
#[cfg(debug_assertions)]
#[test]
fn a_snapshot_that_ends_inside_the_log_is_not_installed() {
    fn story(cluster: &mut Cluster) -> Outcome {
        let (leader, follower) = leader_and_follower(cluster);
        // The follower gets entries that are not committed yet, and then hears no more.
        cluster
            .members
            .values()
            .for_each(|member| member.disk.set_slowness(60));
        steps(cluster, 200)?;
        cut_off(cluster, follower);
        let (sender, receiver) = (consensus(cluster, leader), consensus(cluster, follower));
        for _ in 0..100 {
            cluster.step()?;
            if (receiver.committed_index() + 1..receiver.last_log_index())
                .contains(&sender.machine().applied_index())
            {
                let (vote, snapshot) =
                    finish(
                        cluster,
                        leader,
                        async move { sender.vote_and_snapshot().await },
                    )?;
                let taken = finish(cluster, follower, async move {
                    receiver.install_snapshot(vote, snapshot).await
                })?;
                return taken.map(drop).map_err(|error| error.to_string());
            }
        }
        Ok(())
    }
    holds(story);
}

#[test]
fn a_change_of_the_voters_whose_caller_gives_up_is_finished() {
    seed_chance(0);
    let mut cluster = Cluster::new(Plan {
        members: 5,
        ..Plan::of(0)
    });
    steps(&mut cluster, 2_000).expect("a quiet run");
    let leader = cluster.leader().expect("a leader");
    let own = consensus(&cluster, leader);
    let configurations = |cluster: &Cluster| {
        let state = consensus(cluster, leader).machine().state();
        state
            .position
            .membership
            .membership
            .clone()
            .unwrap_or_default()
            .voters
            .len()
    };
    let gone = (1..=5).filter(|id| *id != leader).take(2).collect();
    let begun = finish(&mut cluster, leader, async move {
        futures::FutureExt::now_or_never(own.remove_voters(gone)).is_none()
    });
    assert_eq!(begun, Ok(true));
    steps(&mut cluster, 500).expect("a quiet run");
    assert_eq!(configurations(&cluster), 2);
    steps(&mut cluster, 5_000).expect("a quiet run");
    assert_eq!(configurations(&cluster), 1);
    assert_eq!(consensus(&cluster, leader).members().len(), 3);
}
