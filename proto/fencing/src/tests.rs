//! The rules that the simulation in tests/simulation does not reach.

use std::time::Duration;

use keelson_grpc::promises::{Membership, Statement, Voter, VoterSet};

use crate::binding::Binding;
use crate::holder::{Holder, Watchdog};
use crate::membership::{Voters, reached};
use crate::survey::{Standing, Survey};
use crate::takeover::{self, Node, Pod, Stage, Step};
use crate::voter::{Ledger, Position};
use crate::{EXPIRY, LEASE, LeaseId, RESET_WAIT};

const ID: LeaseId = LeaseId {
    cluster: 7,
    epoch: 0,
};
const NODE: Node<'_> = Node {
    name: "node",
    fence: None,
    is_abandoned: false,
    has_watchdog: false,
    is_survey_later: true,
};
const POD: Pod = Pod {
    binding: Binding::Bound(ID),
    is_listed: false,
    is_stranded: false,
    is_irreplaceable: false,
};

fn membership(sets: &[&[u64]]) -> Membership {
    let voter = |&id| Voter {
        id,
        url: format!("https://127.0.0.{id}"),
    };
    let sets = sets
        .iter()
        .map(|set| VoterSet {
            voters: set.iter().map(voter).collect(),
        })
        .collect();
    Membership {
        cluster_id: ID.cluster,
        index: 1,
        sets,
    }
}

fn position() -> Position {
    Position {
        voter: 1,
        membership: membership(&[&[1]]),
        applied_index: 1,
    }
}

/// Returns what a lone voter states so long after its only promise.
fn statements(silence: Duration) -> Vec<Statement> {
    let mut ledger = Ledger::default();
    ledger.promise(position(), "node", 0, Duration::ZERO);
    Vec::from_iter(ledger.state(position(), [("node".to_owned(), 0)].into_iter(), silence))
}

#[test]
fn a_quorum_is_a_majority_of_each_set() {
    assert_eq!(reached(&membership(&[&[1, 2, 3, 4]]), Some), Some(2));
    assert_eq!(
        reached(&membership(&[&[1, 2, 3], &[3, 4, 5]]), |id| (id >= 3)
            .then_some(id)),
        None
    );
    assert_eq!(reached(&membership(&[]), Some), None);
    assert!(
        !Voters::new(&membership(&[&[1, 2, 3]])).are_enough(),
        "they are on one machine"
    );
}

#[test]
fn a_voter_is_silent_until_it_has_applied_its_membership() {
    assert_eq!(
        Ledger::default().promise(
            Position {
                applied_index: 0,
                ..position()
            },
            "node",
            0,
            LEASE
        ),
        None
    );
}

#[test]
fn a_lease_ends_with_its_cluster() {
    let (mut holder, old) = (Holder::default(), LeaseId { cluster: 6, ..ID });
    let promise = Ledger::default()
        .promise(position(), "node", 0, LEASE)
        .expect("a promise");
    for (cluster, held) in [(ID.cluster, Some(ID)), (old.cluster, None)] {
        holder.follow(cluster);
        holder.count(promise.clone(), LEASE);
        assert_eq!(holder.lease.held(LEASE), held);
    }
    for (age, standing) in [(LEASE, Standing::Revoked), (EXPIRY, Standing::Expired)] {
        assert_eq!(
            Survey::of(&statements(age)).and_then(|survey| survey.standing("node", old)),
            Some(standing)
        );
    }
}

#[test]
fn a_reason_names_its_lease() {
    for id in [
        ID,
        LeaseId {
            cluster: u64::MAX,
            epoch: i64::MAX,
        },
    ] {
        assert_eq!(Binding::of(Some(&Binding::reason(id))), Binding::Bound(id));
    }
    assert_eq!(Binding::of(Some("Lease_x_1")), Binding::Unfenced);
}

#[test]
fn a_watchdog_is_armed_only_if_allowed_and_is_never_fed_after_a_loss() {
    assert_eq!(Watchdog::Disarmed.next(false, Some(ID)), Watchdog::Disarmed);
    assert_eq!(Watchdog::Disarmed.next(true, None), Watchdog::Disarmed);
    let armed = Watchdog::Disarmed.next(true, Some(ID));
    assert_eq!(armed.next(true, Some(ID)), Watchdog::Armed(ID));
    assert_eq!(armed.next(false, Some(ID)), Watchdog::Disarmed);
    for held in [None, Some(LeaseId { epoch: 9, ..ID })] {
        assert_eq!(
            armed.next(true, held).next(false, Some(ID)),
            Watchdog::Starved
        );
    }
}

#[test]
fn only_a_machine_with_a_watchdog_counts_as_reset() {
    let statements = statements(EXPIRY);
    let survey = Survey::of(&statements).expect("a quorum");
    let plan = |has_watchdog, age| {
        let fence = Some((Stage::Stopped, age));
        takeover::plan(
            &survey,
            &Node {
                fence,
                is_abandoned: true,
                has_watchdog,
                ..NODE
            },
            &[],
        )
    };
    assert_eq!(
        plan(true, RESET_WAIT),
        [Step::Fence {
            stage: Stage::Reset,
            pods: Vec::new()
        }]
    );
    assert_eq!(plan(true, RESET_WAIT / 2), []);
    assert_eq!(plan(false, RESET_WAIT * 100), []);
}

#[test]
fn a_node_that_renews_without_an_agent_loses_its_lease() {
    let statements = statements(Duration::ZERO);
    let survey = Survey::of(&statements).expect("a quorum");
    let node = |is_abandoned| Node {
        is_abandoned,
        ..NODE
    };
    assert_eq!(takeover::plan(&survey, &node(false), &[POD]), []);
    assert_eq!(
        takeover::plan(&survey, &node(true), &[POD]),
        [Step::Revoke { epoch: 0 }]
    );
    assert_eq!(
        takeover::plan(
            &survey,
            &node(true),
            &[
                POD,
                Pod {
                    is_irreplaceable: true,
                    ..POD
                }
            ]
        ),
        []
    );
}

#[test]
fn silence_from_before_a_nodes_first_pod_revokes_nothing() {
    let statements = statements(EXPIRY);
    let survey = Survey::of(&statements).expect("a quorum");
    assert_eq!(
        takeover::plan(
            &survey,
            &Node {
                is_survey_later: false,
                ..NODE
            },
            &[POD]
        ),
        []
    );
    assert_eq!(
        takeover::plan(&survey, &NODE, &[POD]),
        [Step::Revoke { epoch: 0 }]
    );
}
