//! Takes a group of two volumes through failovers, by the planners alone.

use std::time::Duration;

use serde_json::json;

use crate::failover::{Health, Obstacle, Situation, Step, mark, next_step};
use crate::image::{Action, Fault, Operation};
use crate::lineage::Lineage;
use crate::moves::Arrival;
use crate::replica::{self, Grant, Holding, Offer, Proof};
use crate::standby::*;
use crate::*;

const SECOND: Duration = Duration::from_secs(1);

struct World {
    situation: Situation,
    grants: Vec<Grant>,
    holdings: Vec<Holding>,
    now: Duration,
}

impl World {
    /// The primary `a` is fenced, and the copies on `b` are 30 seconds old.
    fn new() -> World {
        let pair = Pair {
            id: "p".into(),
            node: "b".into(),
            members: vec!["data".into(), "log".into()],
        };
        let report = Some(Report {
            freshness: Freshness::Current,
            ..Report::default()
        });
        let volume = Volume {
            node: "a".into(),
            pair: Some(pair.clone()),
            report,
            ..Volume::default()
        };
        let group = Vec::from_iter(pair.members.into_iter().map(|name| Volume {
            name,
            ..volume.clone()
        }));
        let grants = replica::authorize(&group, "a", "b", "p").unwrap();
        let proof = Some(Proof {
            generation: 0,
            at: Duration::ZERO,
            time: 0,
        });
        let holding = Holding {
            record: Some(grants[0].record(Offer::default(), 7, 0, None)),
            proof,
            image_generation: None,
        };
        let (primary, max_loss) = (Health::Fenced, Some(60 * SECOND));
        let situation = Situation {
            group,
            primary,
            is_fresh: true,
            max_loss,
            ..Situation::default()
        };
        World {
            situation,
            grants,
            holdings: vec![holding; 2],
            now: 30 * SECOND,
        }
    }

    fn step(&mut self, index: usize) {
        let step = next_step(&self.situation.group[index], &self.situation);
        let group = &mut self.situation.group;
        match step {
            Step::Mark(member, failover) => group[member].failover = Some(failover),
            Step::Unmark => group[index].failover = None,
            Step::Abandon(abandoned) => {
                (group[index].failover, group[index].abandoned) = (None, Some(abandoned))
            }
            Step::Switch {
                member,
                to,
                generation,
                ..
            } => {
                group[member] = group[member].switched(&to, Arrival { generation, at: 0 });
            }
            Step::SetAside(_) => group[index].superseded = None,
            Step::StopPods => self.situation.is_in_use = false,
            Step::Nothing | Step::Explain(_) | Step::ReadFresh => {}
        }
        let Some(failover) = replica::awaited(&group[0]) else {
            return;
        };
        let verdict = replica::verdict(failover, group, &self.holdings, self.now);
        for holding in self.holdings.iter_mut().filter(|_| verdict.outcome.is_ok()) {
            holding.record = holding
                .record
                .take()
                .map(|record| record.sealed(verdict.generation));
        }
        group[0].report.as_mut().unwrap().verdict = Some(verdict);
    }

    /// Returns the node on which both volumes end up.
    fn settle(&mut self) -> &str {
        (0..40).for_each(|turn| self.step(turn % 2));
        assert!(common_pair(&self.situation.group).is_some());
        &self.situation.group[0].node
    }
}

#[test]
fn only_a_person_undoes_a_rollback_by_a_failover() {
    let (before, after) = (Lineage::new(1), Lineage::new(1).branch(2));
    for (copied, max_loss, goes_on) in [
        (&before, Some(60 * SECOND), false),
        (&before, None, true),
        (&after, Some(60 * SECOND), true),
    ] {
        let World {
            situation: Situation { mut group, .. },
            mut holdings,
            now,
            ..
        } = World::new();
        group[1].image.report.rolled_back = Some((after.clone(), 0));
        holdings[1].record.as_mut().unwrap().lineage = Some(copied.clone());
        assert_eq!(
            replica::report(&group[1], &holdings[1], now).lacks_rollback,
            *copied == before
        );
        assert_eq!(
            replica::verdict(&mark(&group, max_loss, 1), &group, &holdings, now)
                .outcome
                .is_ok(),
            goes_on
        );
    }
}

#[test]
fn a_failover_seals_the_copies_against_the_old_primary_and_makes_that_the_standby() {
    let mut world = World::new();
    assert_eq!(world.settle(), "b");
    let (volume, holding) = (&world.situation.group[1], &world.holdings[1]);
    assert_eq!(volume.standby(), Some("a"));
    assert!(replica::may_activate(
        volume,
        "b",
        holding.record.as_ref().unwrap()
    ));
    assert!(
        replica::accepts(&world.grants[1], &Offer::default(), holding).is_err()
            && !replica::may_retire(holding)
    );
    assert_eq!(primary::duty(&world.situation.group, "a"), None);
}

#[test]
fn what_forbids_an_automatic_failover_and_what_a_manual_one() {
    let check = |change: fn(&mut World), after_command: &str| {
        let mut world = World::new();
        change(&mut world);
        assert_eq!(world.settle(), "a");
        assert!(
            world.situation.group[0].settled_generation() <= 1,
            "a refused failover is not repeated"
        );
        world.situation.group[0].failover = Some(mark(&world.situation.group, None, 9));
        assert_eq!(world.settle(), after_command);
    };
    check(|it| it.situation.max_loss = None, "b");
    check(|it| it.situation.primary = Health::NotReady, "b");
    check(
        |it| it.situation.group[0].unplaced = Some("no room".into()),
        "b",
    );
    check(|it| it.situation.is_standby_cordoned = true, "b");
    check(|it| it.now = 55 * SECOND, "b");
    check(|it| it.holdings[1].proof = None, "b");
    check(
        |it| it.holdings[1].proof.as_mut().unwrap().generation = 3,
        "b",
    );
    check(|it| it.situation.primary = Health::Healthy, "a");
    check(|it| it.situation.is_in_use = true, "a");
    check(|it| it.situation.is_fresh = false, "a");
    check(
        |it| it.holdings[1].record.as_mut().unwrap().instant = 8,
        "a",
    );
    check(
        |it| it.holdings[1].record.as_mut().unwrap().uid = "other".into(),
        "a",
    );
    check(|it| it.holdings[1].image_generation = Some(0), "a");
}

#[test]
fn a_primary_that_returns_before_the_commit_keeps_the_group_and_updates_it_again() {
    for steps in 0..7 {
        let mut world = World::new();
        (0..steps).for_each(|_| world.step(0));
        world.situation.primary = Health::Healthy;
        assert_eq!(world.settle(), if steps < 4 { "a" } else { "b" });
        let grants = replica::authorize(&world.situation.group, "a", "b", "p");
        assert_eq!(
            grants.is_some_and(|it| replica::accepts(
                &it[1],
                &Offer::default(),
                &world.holdings[1]
            )
            .is_ok()),
            steps < 4
        );
    }
}

#[test]
fn only_the_primary_of_the_whole_group_is_authorized() {
    let group = World::new().situation.group;
    for [caller, node, id] in [["c", "b", "p"], ["a", "c", "p"], ["a", "b", "q"]] {
        assert_eq!(replica::authorize(&group, caller, node, id), None);
    }
    assert_eq!(replica::authorize(&group[..1], "a", "b", "p"), None);
}

#[test]
fn a_wrong_value_allows_no_loss() {
    assert_eq!(
        max_data_loss(Some("true"), Some("1m")),
        Ok(Some(60 * SECOND))
    );
    for [request, limit] in [
        ["true", "60"],
        ["true", "0"],
        ["true", "-1s"],
        ["true", ""],
        ["yes", "1m"],
        ["false", "1m"],
    ] {
        assert!(
            max_data_loss(Some(request), Some(limit)).is_err(),
            "{request} {limit}"
        );
    }
}

#[test]
fn a_failed_disk_fails_over_from_a_live_node_and_a_pending_rollback_does_not_follow() {
    let mut world = World::new();
    (world.situation.primary, world.situation.is_in_use) = (Health::Healthy, true);
    let log = &mut world.situation.group[1].image;
    log.report.fault = Some((Fault::DiskFailed, 0));
    log.operation = Some(Operation {
        id: "1".into(),
        action: Action::RollBack {
            snapshot: "s".into(),
        },
    });
    assert_eq!(world.settle(), "b");
    let log = &world.situation.group[1];
    assert_eq!(log.fault(), None);
    assert!(
        log.image
            .outcome()
            .is_some_and(|outcome| outcome.failure.is_some())
    );
}

#[test]
fn a_silent_node_without_a_pod_needs_no_fence_and_the_time_without_one_is_not_lost() {
    for (unused_seconds, node) in [(0, "a"), (540, "a"), (590, "b")] {
        let mut world = World::new();
        (world.situation.primary, world.now) = (Health::Silent, 600 * SECOND);
        world.situation.unused_for = unused_seconds * SECOND;
        assert_eq!(world.settle(), node);
    }
}

#[test]
fn a_group_is_protected_only_if_its_failover_would_work() {
    let check = |change: fn(&mut Situation)| {
        let mut situation = Situation {
            primary: Health::Healthy,
            is_in_use: true,
            ..World::new().situation
        };
        change(&mut situation);
        situation.protection().err()
    };
    assert_eq!(check(|_| {}), None);
    assert_eq!(check(|it| it.max_loss = None), Some(Obstacle::NoLimit));
    assert_eq!(
        check(|it| it.max_loss = Some(SECOND)),
        Some(Obstacle::LimitTooLow)
    );
    assert_eq!(
        check(|it| it.standby = Health::Silent),
        Some(Obstacle::StandbyDown)
    );
    assert_eq!(
        check(|it| it.group[1].report = None),
        Some(Obstacle::NoCopy)
    );
    assert_eq!(
        check(|it| it.has_unfenced_pod = true),
        Some(Obstacle::UnfencedPod)
    );
    assert_eq!(
        check(|it| it.is_needed_for_quorum = true),
        Some(Obstacle::NoQuorum)
    );
    assert_eq!(
        check(|it| it.group[0].sharing = Some(Default::default())),
        Some(Obstacle::LimitTooLowForSharing)
    );
}

#[test]
fn a_shared_volume_fails_over_only_when_its_pods_on_other_nodes_have_ended() {
    let mut situation = Situation {
        primary: Health::Silent,
        is_fresh: true,
        ..World::new().situation
    };
    situation.clients = vec![Health::Healthy, Health::Silent];
    assert_eq!(
        next_step(&situation.group[0], &situation),
        Step::Explain(Obstacle::InUse)
    );

    situation.clients.pop();
    let Step::Mark(0, failover) = next_step(&situation.group[0], &situation) else {
        panic!("it does not begin")
    };
    situation
        .group
        .iter_mut()
        .for_each(|member| member.failover = Some(failover.clone()));
    assert_eq!(next_step(&situation.group[0], &situation), Step::StopPods);

    situation.clients.clear();
    let step = next_step(&situation.group[0], &situation);
    assert!(
        matches!(
            step,
            Step::Mark(
                0,
                Failover {
                    stage: Stage::Stopped,
                    ..
                }
            )
        ),
        "{step:?}"
    );
}

#[test]
fn a_damaged_list_of_clients_admits_nobody_and_leaves_the_volume_shared() {
    let volume = |text: &str| {
        Volume::of_value(&json!({"metadata": {"annotations": {sharing::CLIENTS: text}}}))
    };
    assert_eq!(
        volume(r#"["a"]"#)
            .sharing
            .map(|sharing| sharing.clients.len()),
        Some(1)
    );
    assert_eq!(volume("a").sharing, Some(Default::default()));
    assert_eq!(
        volume("a").hold(),
        Some(State::Unreadable(sharing::CLIENTS))
    );
}

#[test]
fn what_cannot_be_read_holds_pods_and_lets_only_its_correction_begin() {
    let with = |annotations| Volume::of_value(&json!({"metadata": {"annotations": annotations}}));
    let target = r#"{"id":"1","to":"b"}"#;
    for key in [
        moves::REPORT,
        moves::ARRIVAL,
        image::OPERATION,
        image::GROW_TO,
        PAIR,
        FAILOVER,
    ] {
        let volume = with(json!({key: "{}"}));
        assert_eq!(volume.hold(), Some(State::Unreadable(key)));
        assert_eq!(
            volume.may_become(&with(json!({key: "{}", moves::MOVE: target}))),
            Err(State::Unreadable(key))
        );
    }
    assert_eq!(
        with(json!({moves::MOVE: "?"})).may_become(&with(json!({moves::MOVE: target}))),
        Ok(())
    );
}

#[test]
fn the_manual_has_the_table_as_it_is() {
    use Activity::*;
    let busy = [
        (Populate, Phase::Prepare),
        (Grow, Phase::Prepare),
        (Move, Phase::Requested),
        (Move, Phase::Prepare),
        (Move, Phase::StopPods),
        (Move, Phase::Commit),
        (RollBack, Phase::StopPods),
        (Convert, Phase::StopPods),
        (FailOver, Phase::StopPods),
        (FailOver, Phase::CleanUp),
        (Restore, Phase::Prepare),
    ];
    let busy = busy.map(|(activity, phase)| {
        (
            format!("{activity:?}: {phase:?}"),
            State::Busy(activity, phase),
        )
    });
    let others = [
        ("Behind", State::Behind),
        ("Outdated", State::Outdated),
        ("Unconfirmed", State::Unconfirmed),
        ("Lost", State::Lost),
        ("Unreadable", State::Unreadable("")),
    ];
    let mut table = String::new();
    for (name, state) in busy
        .into_iter()
        .chain(others.map(|(name, state)| (name.to_owned(), state)))
    {
        let allowed = [
            Grow, Snapshot, Clone, Pair, Unpair, Move, RollBack, Convert, FailOver, Restore,
        ]
        .map(|it| state.allows(it));
        let cells = [!state.holds_pods()]
            .into_iter()
            .chain(allowed)
            .map(|it| if it { " yes |" } else { " |" });
        table += &format!("| {name} |{}\n", String::from_iter(cells));
    }
    assert!(
        include_str!("../../../docs/internals/volumes.md").contains(&table),
        "{table}"
    );
}

#[test]
fn a_standby_is_not_given_up_for_a_volume_that_has_begun_anew() {
    let copied = Lineage::new(1).next_step();
    let record = replica::Record {
        lineage: Some(copied.clone()),
        ..Default::default()
    };
    for (lineage, is_given_up) in [
        (Lineage::new(1), true),
        (copied.branch(2), true),
        (Lineage::new(1).branch(2), false),
        (Lineage::new(2), false),
    ] {
        let volume = Volume {
            given_up: Some(crate::standby::GivenUp {
                pair: "p".into(),
                node: "b".into(),
                claim: None,
            }),
            remembered: Some(crate::outdated::Remembered {
                generation: 0,
                lineage,
                is_lost: false,
                is_missing: false,
            }),
            ..Volume::default()
        };
        assert_eq!(
            replica::given_up(&volume, Some(&record)).is_some(),
            is_given_up,
            "{:?}",
            volume.remembered
        );
    }
}
