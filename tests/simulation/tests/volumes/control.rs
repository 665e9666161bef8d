//! The scheduler, the controllers and an administrator. None remembers anything, so each call is
//! like the first after a crash.

use std::time::Duration;

use keelson_volumes::failover::{self, Health, Situation, Step};
use keelson_volumes::moves::{self, Arrival, Move};
use keelson_volumes::standby::{Pair, SetAside};
use keelson_volumes::{Activity, Phase, Volume, mover};

use crate::world::{Bug, Image, NAMES, Pod, World, index};

/// An administrator steps in when the pod has not run for so many rounds.
const ROUNDS_TO_STEP_IN: u64 = 20;

/// Stands for the StatefulSet controller, the scheduler and fencing.
pub fn place_pod(world: &mut World) -> bool {
    let (primary, is_claimed) = (world.primary(), world.round >= world.released_until);
    let is_open = world.volume.hold().is_none() || world.bug == Some(Bug::PodsAreNotHeld);
    world.pod = match world.pod {
        None if is_claimed => Some(Pod {
            created: world.round,
            ..Pod::default()
        }),
        Some(Pod {
            node: Some(node), ..
        }) if world.health(node) == Health::Fenced => None,
        Some(pod @ Pod { node: None, .. })
            if is_claimed && is_open && world.health(primary) == Health::Healthy =>
        {
            Some(Pod {
                node: Some(primary),
                ..pod
            })
        }
        _ => return false,
    };
    true
}

/// It does not ask the table, and leaves the rejection to the write.
pub fn choose_nodes(world: &mut World) -> bool {
    let (volume, id) = (&world.volume, world.round.to_string());
    if let Some(to) = volume
        .moves
        .request
        .clone()
        .filter(|_| volume.moves.phase() == Some(Phase::Requested))
    {
        return (to != volume.node
            && world.write(|volume| {
                volume.moves.current = Some(Move {
                    id,
                    to,
                    stopping_since: None,
                })
            }))
            || world.write(end_move);
    }
    let is_wanted =
        world.wants_standby && !world.is_directory && world.round >= world.released_until;
    if is_wanted == volume.pair.is_some() || world.health(world.primary()) != Health::Healthy {
        return false;
    }
    let node = NAMES[(world.primary() + 1) % NAMES.len()].to_owned();
    let pair = is_wanted.then(|| Pair {
        id,
        node,
        members: vec![volume.name.clone()],
    });
    let copy = volume
        .standby()
        .and_then(|standby| world.machines[index(standby)].disk.copy.as_ref())
        .map_or(0, |it| it.0);
    let is_written = world.write(|volume| (volume.pair, volume.report) = (pair, None));
    if is_written {
        world.given_up |= copy;
    }
    is_written
}

fn end_move(volume: &mut Volume) {
    volume.moves = moves::State {
        arrival: volume.moves.arrival.take(),
        ..Default::default()
    };
}

fn switch(world: &mut World, to: &str, generation: u64) -> bool {
    let arrival = Arrival {
        generation,
        at: world.round.cast_signed(),
    };
    world.write(|volume| *volume = volume.switched(to, arrival))
}

pub fn advance_move(world: &mut World) -> bool {
    let pod = world
        .pod
        .filter(|pod| !pod.is_deleted)
        .map(|pod| mover::Pod {
            name: String::new(),
            node: pod.node.map_or("", |node| NAMES[node]).to_owned(),
            created: pod.created.cast_signed(),
            has_controller: true,
        });
    let situation = mover::Situation {
        volume: world.volume.clone(),
        is_deleted: false,
        is_node_cordoned: Some(false),
        is_target_open: true,
        pods: Vec::from_iter(pod),
        siblings: Vec::new(),
    };
    match situation.next_step(world.round.cast_signed()) {
        mover::Step::Nothing | mover::Step::Wait | mover::Step::Return(_) => false,
        mover::Step::Stop(stopping) => world.write(|volume| volume.moves.current = Some(stopping)),
        mover::Step::Evict(pods) | mover::Step::Delete(pods) => !pods.is_empty() && world.evict(),
        mover::Step::Switch { to, generation } => switch(world, &to, generation),
        mover::Step::GiveUp(_) => world.write(end_move),
    }
}

pub fn advance_operation(world: &mut World) -> bool {
    let Some(activity) = world.volume.operation() else {
        return false;
    };
    let Some(outcome) = world.volume.image.outcome() else {
        return world.evict();
    };
    world.is_directory &= activity != Activity::Convert || outcome.failure.is_some();
    world.write(|volume| volume.image.operation = None)
}

fn situation(world: &World) -> Situation {
    Situation {
        group: world.group().to_vec(),
        primary: world.health(world.primary()),
        standby: world
            .volume
            .standby()
            .map_or(Health::NotReady, |standby| world.health(index(standby))),
        is_in_use: world.has_pod(world.primary()),
        is_fresh: true,
        max_loss: Some(Duration::from_secs(60)),
        now: world.round,
        ..Situation::default()
    }
}

pub fn advance_failover(world: &mut World) -> bool {
    match failover::next_step(&world.volume, &situation(world)) {
        Step::Nothing | Step::Explain(_) | Step::ReadFresh => false,
        Step::StopPods => world.evict(),
        Step::Mark(_, failover) => world.write(|volume| volume.failover = Some(failover)),
        Step::Unmark => world.write(|volume| volume.failover = None),
        Step::Abandon(abandoned) => {
            world.write(|volume| (volume.failover, volume.abandoned) = (None, Some(abandoned)))
        }
        Step::Switch { to, generation, .. } => switch(world, &to, generation),
        Step::SetAside(old) => {
            let Volume {
                name, uid, node, ..
            } = world.volume.clone();
            let order = (
                index(&old.node),
                SetAside {
                    volume: name,
                    uid,
                    capacity: 0,
                    to: node,
                    generation: old.generation,
                },
            );
            if world.orders.contains(&order) {
                return world.write(|volume| volume.superseded = None);
            }
            world.orders.push(order);
            true
        }
    }
}

/// Carries a restore out. For a volume that stays down or behind, it types
/// `keelson volume failover`, or else `keelson restore`.
pub fn administer(world: &mut World) -> bool {
    let node = world.primary();
    let disk = &world.machines[node].disk;
    let is_missing = disk.image.is_none()
        && disk
            .left
            .is_none_or(|(_, later)| later <= world.volume.generation());
    if world.volume.is_restoring && world.has_disk(node) {
        if !is_missing {
            return world.write(|volume| volume.is_restoring = false);
        }
        // A restore takes longer than an activation, and then finds its place taken.
        if crate::agent::settle(world) {
            return true;
        }
        // The backup has the first write.
        world.machines[node].disk.image = Some(Image {
            data: 1,
            ..Image::default()
        });
        return true;
    }
    if world.round < world.last_run + ROUNDS_TO_STEP_IN || world.volume.failover.is_some() {
        return false;
    }
    if situation(world).check(None).is_ok() {
        let mark = failover::mark(world.group(), None, world.round);
        return world.write(|volume| volume.failover = Some(mark));
    }
    is_missing && world.write(|volume| volume.is_restoring = true)
}
