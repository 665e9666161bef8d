//! Every pair of a volume's activities, with a fault at every step. The README says what is checked
//! and what is modelled.

mod agent;
mod control;
mod world;

use keelson_volumes::Volume;
use keelson_volumes::image::{Action, Operation};
use keelson_volumes::standby::Freshness;
use world::{Bug, Data, Disk, Image, NAMES, World};

const ACTORS: [fn(&mut World) -> bool; 13] = [
    control::place_pod,
    agent::settle,
    agent::send,
    agent::update_standby,
    agent::maintain,
    agent::run_pod,
    agent::report_on_copy,
    agent::clean_up,
    control::choose_nodes,
    control::advance_move,
    control::advance_operation,
    control::advance_failover,
    control::administer,
];
const OUTAGE_ROUNDS: u64 = 12;
const QUIET_ROUNDS: u64 = 3;
const MAX_ROUNDS: u64 = 200;

type Request = (&'static str, fn(&mut World));

const ACTIVITIES: [Request; 10] = [
    ("move to the standby", |world| request_move(world, true)),
    ("move elsewhere", |world| request_move(world, false)),
    ("change of the standby", |world| {
        world.wants_standby = !world.wants_standby
    }),
    ("failover", |world| {
        world.cut_power(world.primary(), OUTAGE_ROUNDS)
    }),
    ("rollback", |world| {
        operate(
            world,
            Action::RollBack {
                snapshot: String::new(),
            },
        )
    }),
    ("conversion", |world| {
        operate(
            world,
            Action::Convert {
                class: String::new(),
                capacity: 0,
            },
        )
    }),
    ("growth", |world| {
        world.volume.image.grow_to = Some(world.round)
    }),
    ("snapshot", |world| world.wants_snapshot = true),
    ("restore", |world| {
        world.cut_power(world.primary(), 1);
        world.machines[world.primary()].disk = Disk::default();
        world.write(|volume| volume.is_restoring = true);
    }),
    ("undelete", |world| {
        world.evict();
        world.released_until = world.round + QUIET_ROUNDS;
    }),
];

fn request_move(world: &mut World, is_to_standby: bool) {
    let mut others = NAMES.into_iter().filter(|name| *name != world.volume.node);
    let to = others
        .clone()
        .find(|name| is_to_standby == (world.volume.standby() == Some(name)))
        .or(others.next());
    world.write(|volume| volume.moves.request = to.map(str::to_owned));
}

fn operate(world: &mut World, action: Action) {
    let operation = Operation {
        id: format!("{}.{}", world.round, world.turn),
        action,
    };
    world.write(|volume| volume.image.operation = Some(operation));
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    AgentCrashes,
    PowerCut,
    DiskDies,
    DiskGoesBack,
}

fn inject(world: &mut World, fault: Fault, node: usize, earlier: &World) {
    match fault {
        Fault::AgentCrashes => world.crash_agent(node),
        Fault::PowerCut => world.cut_power(node, OUTAGE_ROUNDS),
        Fault::DiskDies => {
            world.crash_agent(node);
            world.replace_disk(node, Disk::default());
            world.machines[node].disk_failed_until = world.round + OUTAGE_ROUNDS;
        }
        Fault::DiskGoesBack => {
            world.cut_power(node, 1);
            // Writes that two lost disks have taken, and that a restore has gone on without, do not
            // count when they turn up again.
            world.given_up |= earlier.machines[node].disk.all_data() & !all_data(world);
            world.replace_disk(node, earlier.machines[node].disk.clone());
        }
    }
}

fn all_data(world: &World) -> Data {
    world
        .machines
        .iter()
        .fold(world.given_up, |all, machine| all | machine.disk.all_data())
}

fn is_settled(world: &World) -> bool {
    world.last_run + 1 >= world.round
        && world.volume.states().next().is_none()
        && (world.volume.pair.is_none() || world.volume.freshness() == Freshness::Current)
        && (0..NAMES.len()).all(|node| world.has_disk(node))
}

/// Runs until all has settled, and checks the invariants on the way. `visit` gets the world at
/// first, and after each step.
fn settle(
    world: &mut World,
    mut visit: impl FnMut(&World) -> Result<(), String>,
) -> Result<(), String> {
    visit(world)?;
    let (mut last_step, mut data) = (world.round, all_data(world));
    while world.round <= last_step + QUIET_ROUNDS || !is_settled(world) {
        let has_stepped = ACTORS[world.turn](world);
        world.turn = (world.turn + 1) % ACTORS.len();
        if world.turn == 0 {
            world.round += 1;
        } else if !has_stepped {
            continue;
        }
        let before = std::mem::replace(&mut data, all_data(world));
        if before & !data != 0 {
            return Err(format!("the last copy of a write is gone: {world:?}"));
        }
        if (0..NAMES.len()).any(|node| world.machines[node].runs_pod && node != world.primary()) {
            return Err(format!("a pod writes to a second copy: {world:?}"));
        }
        if world.round > MAX_ROUNDS {
            return Err(format!("it does not settle: {world:?}"));
        }
        if has_stepped {
            last_step = world.round;
            visit(world)?;
        }
    }
    Ok(())
}

/// Begins the second activity at each step of the first, and has each fault strike each machine at
/// each step after that. `is_due` says whether the next of those runs takes place.
fn run_pair(
    first: Request,
    second: Request,
    bug: Option<Bug>,
    is_due: &mut impl FnMut() -> bool,
) -> Result<(), String> {
    let volume = Volume {
        name: "v".into(),
        node: NAMES[0].into(),
        ..Volume::default()
    };
    let is_directory = [first.0, second.0].contains(&"conversion");
    let mut earlier = World {
        bug,
        volume,
        is_directory,
        wants_standby: true,
        ..World::default()
    };
    earlier.machines[0].disk = Disk {
        image: Some(Image::default()),
        snapshot: Some(1),
        ..Disk::default()
    };
    settle(&mut earlier, |_| Ok(()))?;
    let mut world = earlier.clone();
    settle(&mut world, |_| Ok(()))?;
    let mut strike = |world: &World| {
        for fault in [
            Fault::AgentCrashes,
            Fault::PowerCut,
            Fault::DiskDies,
            Fault::DiskGoesBack,
        ] {
            for node in (0..NAMES.len()).filter(|_| is_due()) {
                let mut struck = world.clone();
                inject(&mut struck, fault, node, &earlier);
                settle(&mut struck, |_| Ok(()))
                    .map_err(|why| format!("{fault:?} on {} in {world:?}\n{why}", NAMES[node]))?;
            }
        }
        Ok(())
    };
    first.1(&mut world);
    settle(&mut world, |world| {
        let mut both = world.clone();
        second.1(&mut both);
        settle(&mut both, &mut strike)
    })
}

/// Makes one of each `stride` runs with a fault.
fn run_all(bug: Option<Bug>, stride: usize) -> Result<(), String> {
    let mut runs = 0;
    for (first, second) in ACTIVITIES
        .into_iter()
        .flat_map(|first| ACTIVITIES.map(|second| (first, second)))
    {
        let mut is_due = || {
            runs += 1;
            runs % stride == 0
        };
        run_pair(first, second, bug, &mut is_due)
            .map_err(|why| format!("{}, then {}: {why}", first.0, second.0))?;
    }
    println!("{} runs with a fault", runs / stride);
    Ok(())
}

#[test]
fn every_pair_of_activities_survives_some_faults() {
    run_all(None, 17).unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn every_pair_of_activities_survives_every_fault() {
    run_all(None, 1).unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn planted_volume_bugs_are_found() {
    for bug in [
        Bug::VersionsAreIgnored,
        Bug::PodsAreNotHeld,
        Bug::SourceDoesNotWaitForPods,
    ] {
        println!(
            "{bug:?}: {:.200}",
            run_all(Some(bug), 1)
                .expect_err("the bug is found")
                .lines()
                .last()
                .unwrap_or_default()
        );
    }
}
