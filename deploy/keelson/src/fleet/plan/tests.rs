use keelson_supervisor::cluster::Server;
use rand::{Rng, SeedableRng};

use super::*;
use crate::fleet::machines::Role;
use crate::fleet::protocol::Outcome;

/// Three servers and five workers, whose jobs end at once.
struct Simulation {
    rollout: Rollout,
    reports: Reports,
    off: Vec<String>,
    /// The machine on which the change fails.
    broken: String,
    turns: Vec<String>,
    revision: i64,
    stalled: Duration,
}

fn machine(name: char) -> Machine {
    let role = if name.is_uppercase() { Role::Server } else { Role::Worker };
    Machine { name: name.into(), role, location: Server { address: [192, 0, 2, 1].into(), slot: 0 }, epoch: 0 }
}

fn upgrade() -> Change {
    Change::Upgrade { id: "new".into(), packages: vec![Package { version: "1.0.0".into(), ..Package::default() }] }
}

fn settings() -> Change {
    Change::Settings { from: None, to: "new".into() }
}

impl Simulation {
    fn new(change: Change) -> Self {
        let machines: Vec<Machine> = "ABCdefgh".chars().map(machine).collect();
        Self {
            reports: machines.iter().map(|machine| (machine.name.clone(), Report::default())).collect(),
            rollout: Rollout::new(change, 2, machines),
            off: Vec::new(),
            broken: String::new(),
            turns: Vec::new(),
            revision: 0,
            stalled: Duration::ZERO,
        }
    }

    fn report(&mut self, name: &str) -> &mut Report {
        self.reports.entry(name.to_owned()).or_default()
    }

    /// Each step takes a minute.
    fn step(&mut self) {
        let before = self.rollout.clone();
        for machine in before.changing().filter(|machine| !self.off.contains(&machine.name)) {
            let error = (machine.name == self.broken && !before.is_back).then(|| "it is broken".to_owned());
            let report = self.reports.entry(machine.name.clone()).or_default();
            report.settings = (error.is_none() && !before.is_back).then(|| "new".to_owned());
            report.upgrade = report.settings.clone().map(|id| (id, true));
            report.last_outcome = Outcome { turn: before.turn, error };
        }
        let asked = before.to_ask().into_iter().map(|machine| machine.name).filter(|name| !self.off.contains(name));
        let reports = asked.map(|name| (name.clone(), self.reports[&name].clone())).collect();
        self.revision += 1;
        self.rollout.step(&reports, self.stalled, self.revision);
        self.stalled = if self.rollout == before { self.stalled + Duration::from_secs(60) } else { Duration::ZERO };
        if self.rollout.turn != before.turn {
            self.turns.push(self.rollout.changing().map(|machine| machine.name.as_str()).collect());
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
    for (change, broken, turns) in
        [(upgrade(), "A", "A"), (upgrade(), "C", "A B C B A"), (settings(), "d", "A B C d A B C")]
    {
        let mut simulation = Simulation { broken: broken.into(), ..Simulation::new(change) };
        assert_eq!(simulation.run(50), turns);
        assert_eq!(simulation.rollout.failure, Some(format!("{broken} has failed: it is broken")));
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
fn a_worker_catches_up_and_its_late_failure_is_its_own() {
    let mut simulation =
        Simulation { off: vec!["d".into(), "e".into()], broken: "e".into(), ..Simulation::new(upgrade()) };
    simulation.report("g").declined.insert(OptOut::Upgrades, "has opted out".into());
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
        simulation.rollout.update_machines(&Vec::from_iter("ABCdi".chars().map(machine)));
        assert_eq!(simulation.run(50), turns);
    }
}

#[test]
fn settings_are_undone_whatever_state_the_servers_are_in() {
    let mut simulation = Simulation::new(settings());
    simulation.run(50);
    simulation.off.push("A".into());
    simulation.reports.values_mut().for_each(|report| report.fault = Some("the API rejects everybody".into()));
    simulation.rollout.cancel();
    assert_eq!(simulation.run(50), "B C d ef gh");
}

#[test]
fn any_outages_end_in_one_version_and_never_risk_the_quorum() {
    for seed in 0..300 {
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let mut simulation = Simulation::new(if seed % 2 == 0 { upgrade() } else { settings() });
        for _ in 0..10 {
            simulation.off = "ABCdefgh".chars().filter(|_| random.random_bool(0.15)).map(String::from).collect();
            if random.random_bool(0.03) {
                simulation.rollout.cancel();
            }
            let turns = simulation.run(random.random_range(1..15));
            let is_undo = simulation.rollout.is_back && !simulation.rollout.is_upgrade();
            for turn in turns.split(' ').filter(|turn| turn.contains(char::is_uppercase)) {
                assert_eq!(turn.len(), 1, "seed {seed}");
                assert!(is_undo || !simulation.off.concat().contains(char::is_uppercase), "seed {seed}");
            }
        }
        simulation.off.clear();
        simulation.run(100);
        let Simulation { rollout, reports, .. } = simulation;
        assert!(!rollout.has_work(), "seed {seed}");
        assert!(reports.values().all(|report| report.settings.is_none() == rollout.is_back), "seed {seed}");
    }
}
