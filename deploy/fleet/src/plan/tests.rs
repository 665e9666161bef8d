use keelson_machine::cluster::Server;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::machines::Role;
use crate::protocol::Outcome;

/// Three servers and five workers, whose jobs end at once.
struct Simulation {
    rollout: Rollout,
    reports: Reports,
    off: Vec<String>,
    /// The machine on which the change fails.
    broken: String,
    without_pods: Vec<String>,
    /// The upgrades that each machine has, one on top of the other.
    installed: BTreeMap<String, Vec<String>>,
    turns: Vec<String>,
    revision: i64,
    stalled: Duration,
}

fn machine(name: char) -> Machine {
    let role = if name.is_uppercase() {
        Role::Server
    } else {
        Role::Worker
    };
    Machine {
        name: name.into(),
        role,
        location: Server {
            address: [192, 0, 2, 1].into(),
            slot: 0,
        },
        epoch: 0,
    }
}

fn upgrade() -> Change {
    upgrade_to("new")
}

fn upgrade_to(id: &str) -> Change {
    Change::Upgrade {
        id: id.into(),
        packages: vec![Package {
            version: "1.0.0".into(),
            ..Package::default()
        }],
    }
}

fn settings() -> Change {
    Change::Settings {
        from: None,
        to: "new".into(),
    }
}

impl Simulation {
    fn new(change: Change) -> Self {
        let machines: Vec<Machine> = "ABCdefgh".chars().map(machine).collect();
        Self {
            reports: machines
                .iter()
                .map(|machine| (machine.name.clone(), Report::default()))
                .collect(),
            rollout: Rollout::new(change, 2, machines),
            off: Vec::new(),
            broken: String::new(),
            without_pods: Vec::new(),
            installed: BTreeMap::new(),
            turns: Vec::new(),
            revision: 0,
            stalled: Duration::ZERO,
        }
    }

    fn report(&mut self, name: &str) -> &mut Report {
        self.reports.entry(name.to_owned()).or_default()
    }

    fn begin(&mut self, change: Change) {
        let machines = self
            .rollout
            .entries
            .iter()
            .map(|entry| entry.machine.clone())
            .collect();
        self.rollout = Rollout::new(change, 2, machines).after(Some(&self.rollout));
    }

    /// Returns what the machines have, in their order.
    fn versions(&self) -> String {
        Vec::from_iter(
            self.reports
                .values()
                .map(|report| report.upgrade.as_ref().map_or("0", |(id, _)| id)),
        )
        .concat()
    }

    /// Each step takes a minute.
    fn step(&mut self) {
        let mut rollout = self.rollout.clone();
        let catches_up =
            rollout.is_upgrade() && rollout.reinstated().is_some_and(Rollout::has_turn);
        if !catches_up {
            self.step_in(&mut rollout);
        }
        if rollout.is_upgrade() && rollout.reinstated().is_some() && !rollout.is_active() {
            rollout
                .earlier
                .iter_mut()
                .for_each(|earlier| self.step_in(earlier));
        }
        self.stalled = if self.rollout == rollout {
            self.stalled + Duration::from_secs(60)
        } else {
            Duration::ZERO
        };
        self.rollout = rollout;
    }

    fn step_in(&mut self, rollout: &mut Rollout) {
        let before = rollout.clone();
        for Machine { name, .. } in before
            .changing()
            .filter(|machine| !self.off.contains(&machine.name))
        {
            let error =
                (*name == self.broken && !before.is_back).then(|| "it is broken".to_owned());
            let report = self.reports.entry(name.clone()).or_default();
            let installed = self.installed.entry(name.clone()).or_default();
            match &before.change {
                _ if error.is_some() => {}
                Change::Settings { .. } => report.settings = before.settings().cloned(),
                Change::Upgrade { .. } if before.is_back => drop(installed.pop()),
                Change::Upgrade { id, .. } => installed.push(id.clone()),
            }
            report.upgrade = installed.last().map(|id| (id.clone(), true));
            report.last_outcome = Outcome {
                turn: before.turn,
                error,
                had_no_pods: self.without_pods.contains(name),
            };
        }
        let asked = before
            .to_ask()
            .into_iter()
            .map(|machine| machine.name)
            .filter(|name| !self.off.contains(name));
        let reports = asked
            .map(|name| (name.clone(), self.reports[&name].clone()))
            .collect();
        self.revision += 1;
        rollout.step(&reports, self.stalled, self.revision);
        if rollout.turn != before.turn {
            self.turns.push(
                rollout
                    .changing()
                    .map(|machine| machine.name.as_str())
                    .collect(),
            );
        }
    }

    /// Returns the turns that were taken.
    fn run(&mut self, steps: usize) -> String {
        (0..steps).for_each(|_| self.step());
        std::mem::take(&mut self.turns).join(" ")
    }
}

#[test]
fn servers_go_alone_and_workers_in_batches_after_the_first() {
    let mut simulation = Simulation::new(upgrade());
    assert_eq!(simulation.run(50), "A B C d ef gh");
    assert!(!simulation.rollout.has_work());
    simulation.rollout.cancel();
    assert_eq!(simulation.run(50), "h fg de C B A");
}

#[test]
fn a_failure_takes_back_the_machines_before_it_and_reaches_none_after_it() {
    for (change, broken, turns) in [
        (upgrade(), "A", "A"),
        (upgrade(), "C", "A B C B A"),
        (settings(), "d", "A B C d A B C"),
    ] {
        let mut simulation = Simulation {
            broken: broken.into(),
            ..Simulation::new(change)
        };
        assert_eq!(simulation.run(50), turns);
        assert_eq!(
            simulation.rollout.failure,
            Some(format!("{broken} has failed: it is broken"))
        );
    }
}

#[test]
fn a_machine_that_turns_unhealthy_after_its_step_stops_the_rollout() {
    let mut simulation = Simulation::new(settings());
    assert_eq!(simulation.run(8), "A B C d");
    simulation.report("d").fault = Some("it has crashed".into());
    assert_eq!(simulation.run(50), "A B C d");
    assert!(simulation.rollout.is_back);
}

#[test]
fn a_machine_skips_no_release() {
    let mut simulation = Simulation::new(upgrade());
    let report = simulation.report("d");
    report.version = "0.6.0".into();
    let report = report.clone();
    let obstacle = simulation.rollout.obstacle(&report);
    assert_eq!(
        obstacle.as_deref(),
        Some("has version 0.6.0, and must be upgraded to 0.7.0 first")
    );
    assert_eq!(simulation.run(50), "A B C e fg h");
}

#[test]
fn a_worker_catches_up_and_its_late_failure_is_its_own() {
    let mut simulation = Simulation {
        off: vec!["d".into(), "e".into()],
        broken: "e".into(),
        ..Simulation::new(upgrade())
    };
    simulation
        .report("g")
        .declined
        .insert(OptOut::Upgrades, "has opted out".into());
    simulation.report("h").version = "1.1.0".into();
    assert_eq!(simulation.run(50), "A B C f");
    simulation.off.clear();
    assert_eq!(simulation.run(50), "de");
    assert_eq!(simulation.rollout.failure, None);
}

#[test]
fn a_worker_that_misses_one_check_is_not_left_behind() {
    let mut simulation = Simulation::new(upgrade());
    simulation.run(6);
    simulation.off = vec!["d".into(), "e".into()];
    simulation.step();
    simulation.off.clear();
    assert_eq!(simulation.run(50), "d ef gh");
}

#[test]
fn a_new_machine_gets_the_settings_and_keeps_its_version() {
    for (change, turns) in [(settings(), "i"), (upgrade(), "")] {
        let mut simulation = Simulation::new(change);
        simulation.run(50);
        simulation.report("i");
        simulation
            .rollout
            .update_machines(&Vec::from_iter("ABCdi".chars().map(machine)));
        assert_eq!(simulation.run(50), turns);
    }
}

#[test]
fn settings_are_undone_whatever_state_the_servers_are_in() {
    let mut simulation = Simulation::new(settings());
    simulation.run(50);
    simulation.off.push("A".into());
    simulation
        .reports
        .values_mut()
        .for_each(|report| report.fault = Some("the API rejects everybody".into()));
    simulation.rollout.cancel();
    assert_eq!(simulation.run(50), "B C d ef gh");
}

#[test]
fn any_outages_end_in_one_version_and_never_risk_the_quorum() {
    for seed in 0..300 {
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let mut simulation = Simulation::new(if seed % 2 == 0 { upgrade() } else { settings() });
        for _ in 0..10 {
            simulation.off = "ABCdefgh"
                .chars()
                .filter(|_| random.random_bool(0.15))
                .map(String::from)
                .collect();
            if random.random_bool(0.03) {
                simulation.rollout.cancel();
            }
            let turns = simulation.run(random.random_range(1..15));
            let is_undo = simulation.rollout.is_back && !simulation.rollout.is_upgrade();
            for turn in turns
                .split(' ')
                .filter(|turn| turn.contains(char::is_uppercase))
            {
                assert_eq!(turn.len(), 1, "seed {seed}");
                assert!(
                    is_undo || !simulation.off.concat().contains(char::is_uppercase),
                    "seed {seed}"
                );
            }
        }
        simulation.off.clear();
        simulation.run(100);
        let Simulation {
            rollout, reports, ..
        } = simulation;
        assert!(!rollout.has_work(), "seed {seed}");
        let is_as_before = |report: &Report| report.settings.is_none() && report.upgrade.is_none();
        assert!(
            reports
                .values()
                .all(|report| is_as_before(report) == rollout.is_back),
            "seed {seed}"
        );
    }
}

#[test]
fn batches_begin_only_after_a_worker_with_pods() {
    let mut simulation = Simulation {
        without_pods: vec!["d".into(), "e".into()],
        ..Simulation::new(settings())
    };
    assert_eq!(simulation.run(50), "A B C d e f gh");
}

#[test]
fn failed_attempts_cost_neither_the_way_back_nor_a_workers_turn() {
    let mut simulation = Simulation {
        off: vec!["h".into()],
        ..Simulation::new(upgrade_to("1"))
    };
    simulation.run(50);
    simulation.broken = "d".into();
    for id in ["2", "3"] {
        simulation.begin(upgrade_to(id));
        simulation.run(50);
    }
    assert_eq!(simulation.versions(), "11111110");
    simulation.off.clear();
    assert_eq!(simulation.run(50), "h");
    assert_eq!(simulation.versions(), "11111111");

    simulation.rollout = simulation.rollout.undoing().expect("a way back");
    simulation.run(50);
    assert_eq!(simulation.versions(), "00000000");
    assert_eq!(simulation.rollout.undoing(), None);
}

#[test]
fn a_worker_that_is_away_with_a_failed_upgrade_goes_back_however_far_the_others_have() {
    for (goes_further, versions) in [(true, "00000000"), (false, "11111111")] {
        let mut simulation = Simulation::new(upgrade_to("1"));
        simulation.run(50);
        simulation.begin(upgrade_to("2"));
        assert_eq!(simulation.run(8), "A B C d");
        simulation.off.push("d".into());
        simulation.run(50);
        assert_eq!(simulation.versions(), "11121111");
        if goes_further {
            simulation.rollout = simulation.rollout.undoing().expect("a way back");
        } else {
            simulation.broken = "A".into();
            simulation.begin(upgrade_to("3"));
        }
        simulation.run(50);
        simulation.off.clear();
        simulation.run(50);
        assert_eq!(simulation.versions(), versions);
    }
}

#[test]
fn settings_go_back_one_step_that_has_worked() {
    let change = |from: &str, to: &str| Change::Settings {
        from: Some(from.into()),
        to: to.into(),
    };
    let mut simulation = Simulation::new(change("0", "1"));
    simulation.run(50);
    simulation.broken = "B".into();
    simulation.begin(change("1", "2"));
    simulation.run(50);
    assert_eq!(simulation.rollout.revisions(), ["1", "2", "0", "1"]);
    // The settings in force are applied again.
    simulation.begin(change("0", "1"));
    assert_eq!(simulation.rollout.earlier, None);
    simulation.run(50);

    simulation.begin(change("1", "3"));
    simulation.run(50);
    let mut undoing = simulation.rollout.undoing().expect("a way back");
    undoing.step(&Reports::new(), Duration::ZERO, 0);
    assert_eq!(undoing.settings().map(String::as_str), Some("0"));

    simulation.broken.clear();
    simulation.begin(change("1", "4"));
    simulation.run(50);
    simulation.rollout = simulation.rollout.undoing().expect("a way back");
    simulation.run(50);
    assert_eq!(
        simulation.rollout.undoing(),
        None,
        "a repeated undo goes no further"
    );
}
