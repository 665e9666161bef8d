//! The faults, any of which can come between any two steps.

use std::time::Duration;

use keelson_fencing::EXPIRY;
use keelson_fencing::holder::{Holder, Lease};
use rand::RngExt as _;

use crate::world::{Bug, Condition, Controller, MACHINES, Memory, Pod, TICK, World};
use crate::{fencing, store};

/// The first so many kinds must stop no pod, if they come one at a time.
const HARMLESS: u32 = 6;
const KINDS: u32 = 19;

pub fn maybe_inject(world: &mut World, is_gentle: bool) {
    // A takeover has the steps that matter, so faults are more likely during one.
    let is_taking_over = world.api.volumes[0].failover.is_some() && world.leader.is_some();
    if !world.chance(if is_taking_over { 0.004 } else { 0.002 }) {
        return;
    }
    if is_gentle
        && world
            .machines
            .iter()
            .any(|machine| !machine.conditions.is_empty())
    {
        return;
    }
    let [any, other] = [(); 2].map(|()| world.random.random_range(0..MACHINES));
    let machine = world.api.pods[0]
        .filter(|_| world.chance(0.3))
        .map_or(any, |pod| pod.node);
    let until = world.now
        + Duration::from_secs(
            world
                .random
                .random_range(1..if is_gentle { 35 } else { 80 }),
        );
    let kind = world
        .random
        .random_range(0..if is_gentle { HARMLESS } else { KINDS });
    world.counts.faults += 1;
    let others = (0..MACHINES).filter(|it| *it != machine);
    match kind {
        0 | 1 => restart_process(world, machine),
        2 => store::change_voters(world, machine, other),
        3 => begin(world, machine, Condition::SlowDisk, until),
        4 => begin(world, machine, Condition::StaleWatch, until),
        // If both hang, only the traffic filter and the generations are left, as in a paused VM.
        5 if !world.suffers(machine, Condition::GuardHangs) => {
            begin(world, machine, Condition::AgentHangs, until)
        }
        6 if !world.suffers(machine, Condition::AgentHangs) => {
            begin(world, machine, Condition::GuardHangs, until)
        }
        7 | 8 => cut_power(world, machine, until),
        9 => sleep(world, machine, Condition::Suspended, until),
        10 => sleep(world, machine, Condition::Paused, until),
        11 | 12 => others.for_each(|to| begin(world, machine, Condition::Cut(to), until)),
        13 => others.for_each(|from| begin(world, from, Condition::Cut(machine), until)),
        14 | 15 if machine != other => begin(world, machine, Condition::Cut(other), until),
        16 | 17 => begin(world, machine, Condition::SlowLink, until),
        _ => {
            if let Some(pod) = world.api.pods[other % 2] {
                fencing::update_pod(
                    world,
                    Pod {
                        asks: !pod.asks,
                        ..pod
                    },
                );
            }
        }
    }
}

fn begin(world: &mut World, machine: usize, condition: Condition, until: Duration) {
    world.machines[machine].conditions.push((condition, until));
}

fn sleep(world: &mut World, index: usize, condition: Condition, until: Duration) {
    begin(world, index, condition, until);
    let machine = &mut world.machines[index];
    let overrun = if condition == Condition::Paused {
        EXPIRY
    } else {
        TICK
    };
    machine.excused_until = machine.excused_until.max(until + overrun);
    if condition == Condition::Paused {
        machine.paused_until = machine.paused_until.max(until);
    }
}

fn cut_power(world: &mut World, index: usize, until: Duration) {
    begin(world, index, Condition::Off, until);
    let machine = &mut world.machines[index];
    machine.memory = Memory {
        life: machine.memory.life + 1,
        ..Memory::default()
    };
    machine
        .holdings
        .iter_mut()
        .for_each(|holding| holding.proof = None);
    machine.clock = Duration::ZERO;
}

fn restart_process(world: &mut World, index: usize) {
    let (process, forgets) = (
        world.random.random_range(0..4),
        world.has_bug(Bug::GuardForgetsItsLease),
    );
    let machine = &mut world.machines[index];
    let memory = &mut machine.memory;
    memory.life += 1;
    match process {
        0 => (memory.ledger, memory.applied) = (None, 0),
        1 => {
            memory.holder = Holder::resume(if forgets {
                Lease::default()
            } else {
                memory.report.0
            })
        }
        2 => memory.controller = Controller::default(),
        _ => {
            (memory.agent_cache, memory.session) = (None, None);
            machine
                .holdings
                .iter_mut()
                .for_each(|holding| holding.proof = None);
        }
    }
}
