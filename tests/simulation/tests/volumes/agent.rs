//! The agents, as thin shells around the real planners. Each call makes one durable write at most,
//! and returns true if that is a step of an activity.

use keelson_volumes::image::{Fault, Outcome};
use keelson_volumes::moves::{Report, Stage};
use keelson_volumes::primary::{self, Duty};
use keelson_volumes::replica::{self, Offer, Proof, Record, Rejection, Version};
use keelson_volumes::{Activity, next_generation};

use crate::world::{Bug, Image, NAMES, World, index};

pub fn run_pod(world: &mut World) -> bool {
    let Some((pod, node)) = world
        .pod
        .and_then(|pod| Some((pod, pod.node?)))
        .filter(|it| world.is_on(it.1))
    else {
        return false;
    };
    let is_allowed =
        primary::may_mount(&world.volume).is_ok() || world.bug == Some(Bug::PodsAreNotHeld);
    let (may_mount, machine) = (
        is_allowed && node == world.primary(),
        &mut world.machines[node],
    );
    let was_running = machine.runs_pod;
    let is_fenced = machine.memory.delivered.is_some()
        || machine
            .memory
            .update
            .as_ref()
            .is_some_and(|it| it.2.is_some());
    let is_converting = !world.is_directory && machine.disk.converted.is_some();
    machine.runs_pod |= may_mount && !is_fenced && !is_converting && machine.disk.image.is_some();
    if let Some(image) = machine.disk.image.as_mut().filter(|_| machine.runs_pod) {
        image.data |= 1u128.checked_shl(world.writes).unwrap_or(0);
        (world.writes, world.last_run) = (world.writes + 1, world.round);
    }
    if pod.is_deleted {
        (machine.runs_pod, world.pod) = (false, None);
    }
    machine.runs_pod != was_running
}

/// Activates a copy that the volume has been switched to, and reports what the disk shows.
pub fn settle(world: &mut World) -> bool {
    let (node, generation) = (world.primary(), world.volume.generation());
    if !world.is_on(node) {
        return false;
    }
    let (has_disk, disk) = (world.has_disk(node), &mut world.machines[node].disk);
    if disk.image.is_none() {
        let copy = disk
            .copy
            .take_if(|(_, record)| replica::may_activate(&world.volume, NAMES[node], record));
        let copy = copy.map(|(data, _)| Image {
            data,
            generation,
            version: Version::first_of(generation),
        });
        disk.image = copy.or_else(|| {
            disk.arrived
                .extract_if(.., |it| it.0 == generation)
                .next()
                .map(|it| it.1)
        });
        if disk.image.is_some() {
            return true;
        }
    }
    if let Some(data) = disk.converted.take_if(|_| !world.is_directory) {
        disk.image = Some(Image {
            data,
            ..Image::default()
        });
        return true;
    }
    let left = disk
        .left
        .filter(|(_, later)| disk.image.is_none() && *later > generation);
    let is_lost = disk.image.is_none() && left.is_none() && world.volume.pair.is_some();
    let fault = is_lost.then_some((
        if has_disk {
            Fault::Missing
        } else {
            Fault::DiskFailed
        },
        generation,
    ));
    if has_disk && left.is_some() != world.volume.moves.left_for().is_some() {
        let report = left.map(|(to, generation)| Report::Left {
            to: NAMES[to].to_owned(),
            generation,
        });
        return world.write(|volume| volume.moves.report = report);
    }
    fault != world.volume.image.report.fault
        && world.write(|volume| volume.image.report.fault = fault)
}

fn is_unused(world: &World, node: usize) -> bool {
    !world.has_pod(node) || world.bug == Some(Bug::SourceDoesNotWaitForPods)
}

/// Begins an update of the standby, or commits the one that has begun.
pub fn update_standby(world: &mut World) -> bool {
    let (node, now) = (world.primary(), world.now());
    let begun = world.machines[node].memory.update.take();
    let (Some(duty), Some(pair)) = (
        primary::duty(world.group(), NAMES[node]),
        &world.volume.pair,
    ) else {
        return false;
    };
    let standby = index(&pair.node);
    let is_free = world.has_disk(node)
        && world.has_disk(standby)
        && world.machines[node].memory.delivered.is_none();
    let Some(mut image) = world.machines[node].disk.image.filter(|_| is_free) else {
        return false;
    };
    if let Some((grant, sent, handover)) = begun.filter(|it| it.0.pair == pair.id) {
        let offer = Offer {
            version: Some(sent.version),
            lineage: None,
        };
        world.machines[standby].disk.copy = Some((sent.data, grant.record(offer, 0, 0, handover)));
        world.machines[standby].memory.proof = Some(Proof {
            generation: grant.generation,
            at: now,
            time: 0,
        });
        world.machines[node].memory.delivered = handover.map(|generation| (standby, generation));
        return handover.is_some();
    }
    let grant = replica::authorize(world.group(), NAMES[node], &pair.node, &pair.id)
        .expect("it has a duty")
        .remove(0);
    let version = (world.bug != Some(Bug::VersionsAreIgnored)).then_some(image.version);
    if let Err(rejection) = replica::accepts(
        &grant,
        &Offer {
            version,
            lineage: None,
        },
        &world.holding(standby),
    ) {
        let copy = world.machines[standby]
            .disk
            .copy
            .as_mut()
            .filter(|_| rejection == Rejection::Ahead);
        return copy.is_some_and(|(_, record)| !std::mem::replace(&mut record.is_ahead, true));
    }
    let handover = (duty == Duty::HandOver && is_unused(world, node))
        .then(|| next_generation(world.group(), world.round));
    image.version = image.version.next(grant.generation, world.round);
    world.machines[node].disk.image = Some(image);
    world.machines[node].memory.update = Some((grant, image, handover));
    handover.is_some()
}

pub fn send(world: &mut World) -> bool {
    let node = world.primary();
    if let Some((to, generation)) = world.machines[node].memory.delivered.take() {
        let disk = &mut world.machines[node].disk;
        let kept = disk
            .image
            .take()
            .filter(|_| world.volume.standby() == Some(NAMES[to]));
        disk.copy = kept
            .map(|image| {
                (
                    image.data,
                    Record::after_handover(&world.volume, generation, 0),
                )
            })
            .or(disk.copy.take());
        disk.left = Some((to, generation));
        return true;
    }
    let moves = &world.volume.moves;
    let Some(current) = moves
        .current
        .clone()
        .filter(|_| world.is_on(node) && moves.left_for().is_none())
    else {
        return false;
    };
    let (to, report) = (index(&current.to), |stage| {
        Some(Report::Progress {
            id: current.id.clone(),
            stage,
        })
    });
    let can_receive = world.has_disk(to) && world.machines[to].disk.image.is_none();
    let Some(image) = world.machines[node].disk.image.filter(|_| can_receive) else {
        return world.write(|volume| volume.moves.report = report(Stage::Failed(String::new())));
    };
    if moves.awaits_eviction()
        && is_unused(world, node)
        && world.volume.standby() != Some(&current.to)
    {
        let generation = next_generation(world.group(), world.round);
        world.machines[to].disk.arrived.push((generation, image));
        world.machines[node].memory.delivered = Some((to, generation));
        return true;
    }
    moves.stage().is_none() && world.write(|volume| volume.moves.report = report(Stage::Ready))
}

/// Takes a snapshot, grows the image, rolls it back or converts it.
pub fn maintain(world: &mut World) -> bool {
    let node = world.primary();
    let (is_on, has_pod, machine) = (
        world.is_on(node),
        world.has_pod(node),
        &mut world.machines[node],
    );
    let (volume, disk) = (&world.volume, &mut machine.disk);
    if !is_on || machine.memory.delivered.is_some() {
        return false;
    }
    if let Some(image) = disk
        .image
        .filter(|_| world.wants_snapshot && volume.may_begin(Activity::Snapshot).is_ok())
    {
        disk.set_aside |= disk.snapshot.replace(image.data).unwrap_or(0);
        world.wants_snapshot = false;
        return true;
    }
    if volume.image.grow_to > volume.image.report.grown && volume.may_begin(Activity::Grow).is_ok()
    {
        return world.write(|volume| volume.image.report.grown = volume.image.grow_to);
    }
    let Some(own) = volume
        .operation()
        .filter(|_| !has_pod && volume.image.outcome().is_none())
    else {
        return false;
    };
    let is_done = std::mem::take(&mut machine.memory.has_operated);
    match (
        own,
        disk.image
            .as_mut()
            .filter(|_| !is_done && volume.may_go_on(own).is_ok()),
        disk.snapshot,
    ) {
        (Activity::Convert, Some(image), _) if world.is_directory => {
            disk.converted = Some(image.data)
        }
        (Activity::RollBack, Some(image), Some(snapshot)) => {
            world.given_up |= std::mem::replace(&mut image.data, snapshot) & !snapshot
        }
        _ => {
            let outcome = volume.image.operation.clone().map(|it| Outcome {
                id: it.id,
                failure: (!is_done).then(String::new),
            });
            return world.write(|volume| volume.image.report.outcome = outcome);
        }
    }
    machine.memory.has_operated = true;
    true
}

pub fn report_on_copy(world: &mut World) -> bool {
    let Some(node) = world
        .volume
        .standby()
        .map(index)
        .filter(|node| world.is_on(*node))
    else {
        return false;
    };
    let holding = world.holding(node);
    let mut report = replica::report(&world.volume, &holding, world.now());
    if let Some(failover) = replica::awaited(&world.volume) {
        let verdict = replica::verdict(failover, world.group(), &[holding], world.now());
        let copy = world.machines[node]
            .disk
            .copy
            .as_mut()
            .filter(|_| verdict.outcome.is_ok());
        if let Some((_, record)) =
            copy.filter(|(_, record)| record.seal < Some(failover.generation))
        {
            *record = record.clone().sealed(failover.generation);
            return true;
        }
        report.verdict = Some(verdict);
    }
    world.volume.report.as_ref() != Some(&report)
        && world.write(|volume| volume.report = Some(report))
}

/// Sets an old primary's image aside, or erases a copy that no pair asks for.
pub fn clean_up(world: &mut World) -> bool {
    for node in Vec::from_iter(
        (0..NAMES.len()).filter(|node| world.is_on(*node) && *node != world.primary()),
    ) {
        let is_left_over = world.volume.standby() != Some(NAMES[node])
            && replica::may_retire(&world.holding(node));
        let disk = &mut world.machines[node].disk;
        for (_, order) in world.orders.iter().filter(|(on, _)| *on == node) {
            if let Some(image) = disk
                .image
                .take_if(|image| primary::must_set_aside(order, image.generation, false))
            {
                (disk.set_aside, disk.left) = (
                    disk.set_aside | image.data,
                    Some((index(&order.to), order.generation)),
                );
                return true;
            }
        }
        if disk.copy.take_if(|_| is_left_over).is_some() {
            return true;
        }
    }
    false
}
