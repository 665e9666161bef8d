//! The planners of fencing and of standby copies, on simulated machines. The README says what is
//! checked and what is modelled.

mod faults;
mod fencing;
mod invariants;
mod standby;
mod store;
mod world;

use std::ops::Range;
use std::time::Duration;

use rand::seq::SliceRandom as _;

use world::{Bug, Counts, MACHINES, NODES, SERVERS, World};

const FAULTY: Duration = Duration::from_secs(360);
const CALM: Duration = Duration::from_secs(200);

type Actor = fn(&mut World, usize);

fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let mut world = World::new(seed, bug);
    let is_gentle = seed.is_multiple_of(8);
    let kinds: [(Actor, &[usize]); 7] = [
        (store::follow, &Vec::from_iter(0..MACHINES)),
        (fencing::guard, &NODES),
        (fencing::agent, &NODES),
        (fencing::controller, &SERVERS),
        (fencing::scheduler, &SERVERS),
        (standby::agent, &SERVERS),
        (standby::controller, &SERVERS),
    ];
    let mut actors = Vec::from_iter(
        kinds
            .iter()
            .flat_map(|(actor, on)| on.iter().map(|machine| (*actor, *machine))),
    );
    while world.now < FAULTY + CALM {
        world.tick();
        store::elect_and_commit(&mut world);
        actors.shuffle(&mut world.random);
        for (actor, machine) in &actors {
            if world.now < FAULTY {
                faults::maybe_inject(&mut world, is_gentle);
            }
            if world.is_active(*machine) {
                actor(&mut world, *machine);
            }
        }
        invariants::check(&mut world, is_gentle)
            .map_err(|why| format!("seed {seed} at {:?}: {why}", world.now))?;
    }
    invariants::check_settled(&world)
        .map(|()| world.counts)
        .map_err(|why| format!("seed {seed}: {why}"))
}

fn run_all(seeds: Range<u64>) {
    let counts: Vec<Counts> = seeds
        .map(|seed| run(seed, None).unwrap_or_else(|why| panic!("{why}")))
        .collect();
    let sum = |count: fn(&Counts) -> usize| counts.iter().map(count).sum::<usize>();
    let (faults, replaced, failovers) = (
        sum(|it| it.faults),
        sum(|it| it.replaced),
        sum(|it| it.failovers),
    );
    println!("{faults} faults, {replaced} pods replaced, {failovers} failovers to a standby");
    assert!(
        replaced > 0 && failovers > 0,
        "the seeds have tested nothing"
    );
}

#[test]
fn a_few_seeds_keep_the_invariants() {
    run_all(0..24);
}

#[test]
fn a_thousand_seeds_keep_the_invariants() {
    run_all(0..1000);
}

#[test]
fn planted_failover_bugs_are_found() {
    for (bug, violation) in [
        (Bug::OneVoterIsEnough, "runs after it was replaced"),
        (Bug::CountsFromReceipt, "runs after it was replaced"),
        (Bug::NoWaitAfterRevocation, "runs after it was replaced"),
        (Bug::OnlyTheAgentKills, "runs after it was replaced"),
        (Bug::RestartsWithoutLease, "runs after it was replaced"),
        (Bug::TrafficIsNotRefused, "reaches two pods"),
        (Bug::GuardForgetsItsLease, "a harmless fault"),
        (Bug::SilenceCountsAsFenced, "two writable copies"),
        (Bug::AgeIsIgnored, "more is lost"),
        (Bug::OldPrimaryIsAccepted, "an old primary"),
    ] {
        let found = (0..1000)
            .filter_map(|seed| run(seed, Some(bug)).err())
            .find(|why| why.contains(violation));
        println!(
            "{bug:?}: {}",
            found.unwrap_or_else(|| panic!("{bug:?} is not found"))
        );
    }
}
