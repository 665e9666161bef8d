//! The primary, the standby and their controller, as thin shells around the real planners.

use std::rc::Rc;
use std::time::Duration;

use keelson_fencing::takeover::Stage;
use keelson_volumes::failover::{Health, Situation, Step, next_step};
use keelson_volumes::moves::Arrival;
use keelson_volumes::replica::{self, Holding, Offer, Proof};
use keelson_volumes::standby::{Report, SetAside};
use keelson_volumes::{Volume, primary};

use crate::world::{
    Bug, Condition, DATABASE, MAX_LOSS, NAMES, Objects, Pod, Session, World, machine_named,
};

const NOT_READY_AFTER: Duration = Duration::from_secs(15);

/// Returns true if the pod has its volumes.
pub fn mount(world: &mut World, pod: Pod) -> bool {
    if world.memory(pod.node).mounted.contains(&pod.uid) {
        return true;
    }
    let Some(fresh) = world.read(pod.node) else {
        return false;
    };
    if fresh.volumes[0].node != NAMES[pod.node] && fresh.has_pod(pod.uid) {
        // The agent fails a pod that was scheduled by a stale cache.
        world.change().pods[DATABASE] = None;
    }
    let images = world.machines[pod.node]
        .holdings
        .each_ref()
        .map(|holding| holding.image_generation);
    if images.contains(&None)
        || !fresh
            .volumes
            .iter()
            .all(|volume| volume.node == NAMES[pod.node] && primary::may_mount(volume).is_ok())
    {
        return false;
    }
    if fresh
        .volumes
        .iter()
        .zip(images)
        .any(|(volume, image)| image != Some(volume.generation()))
    {
        world.violation = Some("a superseded image is used".to_owned());
    }
    world.memory(pod.node).mounted.insert(pod.uid)
}

fn update(world: &mut World, from: usize, seen: &Objects, index: usize, volume: Volume) {
    let version = seen.volume_versions[index];
    world.write(from, move |world| {
        if world.api.volume_versions[index] == version {
            let objects = world.change();
            (objects.volumes[index], objects.volume_versions[index]) = (volume, objects.revision);
        }
    });
}

pub fn agent(world: &mut World, node: usize) {
    let Some(cache) = world.memory(node).agent_cache.clone() else {
        return;
    };
    if world.suffers(node, Condition::AgentHangs) || world.chance(0.5) {
        return;
    }
    if world.chance(0.2) && primary::duty(&cache.volumes, NAMES[node]).is_some() {
        world.send(node, 1 - node, move |world| open_session(world, 1 - node));
    }
    for (index, volume) in cache.volumes.iter().enumerate() {
        activate(world, node, index, volume);
        set_aside(world, node, index, &cache);
        if volume.standby() == Some(NAMES[node]) {
            report(world, node, index, &cache);
        }
    }
    if let Some(session) = world
        .memory(node)
        .session
        .clone()
        .filter(|session| Rc::strong_count(session) == 2)
    {
        pull(world, node, session);
    }
}

fn open_session(world: &mut World, node: usize) {
    let authorize =
        |fresh: Rc<Objects>| replica::authorize(&fresh.volumes, NAMES[1 - node], NAMES[node], "");
    let Some(grants) = world.read(node).and_then(authorize) else {
        return;
    };
    // Anything can happen between the read and the lock.
    world.send(node, node, move |world| {
        let mut members = grants.iter().zip(&world.machines[node].holdings);
        if members
            .all(|(grant, holding)| replica::accepts(grant, &Offer::default(), holding).is_ok())
        {
            world.memory(node).session.get_or_insert(Rc::new(Session {
                primary: 1 - node,
                grants,
            }));
        }
    });
}

/// Takes one update. The message holds the session, so the next one begins when this one has
/// arrived or is lost.
fn pull(world: &mut World, node: usize, session: Rc<Session>) {
    let at = world.machines[node].clock;
    world.send(node, session.primary, move |world| {
        let taken_at = world.now;
        if world.machines[session.primary]
            .holdings
            .iter()
            .any(|holding| holding.image_generation.is_none())
        {
            return;
        }
        world.send(session.primary, node, move |world| {
            if !world
                .memory(node)
                .session
                .as_ref()
                .is_some_and(|open| Rc::ptr_eq(open, &session))
            {
                return;
            }
            if world
                .api
                .volumes
                .iter()
                .any(|volume| volume.node != NAMES[session.primary])
            {
                world.violation = Some("an old primary has changed the copy".to_owned());
            }
            let machine = &mut world.machines[node];
            machine.copied_at = taken_at;
            for (grant, holding) in session.grants.iter().zip(&mut machine.holdings) {
                holding.record =
                    Some(grant.record(Offer::default(), taken_at.as_millis() as u64, 0, None));
                holding.proof = Some(Proof {
                    generation: grant.generation,
                    at,
                    time: at.as_secs() as i64,
                });
            }
        });
    });
}

fn report(world: &mut World, node: usize, index: usize, cache: &Objects) {
    let (volume, keeps_session) = (
        &cache.volumes[index],
        world.has_bug(Bug::OldPrimaryIsAccepted),
    );
    let ignores_age = world.has_bug(Bug::AgeIsIgnored);
    let machine = &mut world.machines[node];
    let mut report = replica::report(volume, &machine.holdings[index], machine.clock);
    if let Some(failover) = replica::awaited(volume) {
        machine.memory.session.take_if(|_| !keeps_session);
        let now = machine.holdings[0]
            .proof
            .filter(|_| ignores_age)
            .map_or(machine.clock, |proof| proof.at);
        let verdict = replica::verdict(failover, &cache.volumes, &machine.holdings, now);
        for holding in machine
            .holdings
            .iter_mut()
            .filter(|_| verdict.outcome.is_ok())
        {
            holding.record = holding
                .record
                .take()
                .map(|record| record.sealed(failover.generation));
        }
        report = Report {
            verdict: Some(verdict),
            ..report
        };
    }
    if volume.report.as_ref() != Some(&report) {
        update(
            world,
            node,
            cache,
            index,
            Volume {
                report: Some(report),
                ..volume.clone()
            },
        );
    }
}

fn activate(world: &mut World, node: usize, index: usize, volume: &Volume) {
    let machine = &mut world.machines[node];
    if !machine.holdings[index]
        .record
        .as_ref()
        .is_some_and(|it| replica::may_activate(volume, NAMES[node], it))
    {
        return;
    }
    machine.holdings[index] = Holding {
        image_generation: Some(volume.generation()),
        ..Holding::default()
    };
    world.counts.failovers += usize::from(volume.is_leader());
    if world.last_write > machine.copied_at + MAX_LOSS && machine.paused_until < machine.copied_at {
        world.violation = Some(format!(
            "more is lost than was stated: {:?}",
            world.last_write - machine.copied_at
        ));
    }
}

fn set_aside(world: &mut World, node: usize, index: usize, cache: &Objects) {
    let Some((fresh, image)) = world
        .read(node)
        .zip(world.machines[node].holdings[index].image_generation)
    else {
        return;
    };
    let volume = &fresh.volumes[index];
    let mut orders = cache
        .set_aside
        .iter()
        .filter(|(on, order)| on == NAMES[node] && order.volume == volume.name);
    let is_due =
        orders.any(|(_, order)| primary::must_set_aside(order, image, volume.node == NAMES[node]));
    if is_due && world.memory(node).mounted.is_empty() {
        world.machines[node].holdings[index].image_generation = None;
    }
}

fn situation(world: &World, [pods, nodes, volumes]: [&Objects; 3], is_fresh: bool) -> Situation {
    let (node, trusts_silence) = (
        machine_named(&volumes.volumes[0].node),
        world.has_bug(Bug::SilenceCountsAsFenced),
    );
    let primary = match nodes.nodes[node].fence {
        Some((Stage::Stopped, _)) => Health::Fenced,
        _ if world.now < world.machines[node].last_heartbeat + NOT_READY_AFTER => Health::Healthy,
        _ if trusts_silence => Health::Fenced,
        _ => Health::Silent,
    };
    Situation {
        group: volumes.volumes.clone(),
        primary,
        is_in_use: pods.pods_on(node).any(|pod| pod.identity == DATABASE) && !trusts_silence,
        is_fresh,
        max_loss: Some(MAX_LOSS),
        // A wall clock can show anything.
        now: 0,
        ..Situation::default()
    }
}

pub fn controller(world: &mut World, server: usize) {
    let Some([pods, nodes, cache]) = world.memory(server).controller.caches.clone() else {
        return;
    };
    let index = usize::from(world.chance(0.2));
    let (group, volume) = (&cache.volumes, &cache.volumes[index]);
    let mut step = next_step(volume, &situation(world, [&pods, &nodes, &cache], false));
    if let (Step::ReadFresh, Some(fresh)) = (&step, world.read(server)) {
        step = next_step(volume, &situation(world, [&fresh, &fresh, &cache], true));
    }
    let (index, changed) = match step {
        Step::Nothing | Step::Explain(_) | Step::ReadFresh | Step::StopPods => return,
        Step::Mark(member, failover) => (
            member,
            Volume {
                failover: Some(failover),
                ..group[member].clone()
            },
        ),
        Step::Unmark => (
            index,
            Volume {
                failover: None,
                ..volume.clone()
            },
        ),
        Step::Abandon(abandoned) => (
            index,
            Volume {
                failover: None,
                abandoned: Some(abandoned),
                ..volume.clone()
            },
        ),
        Step::Switch {
            member,
            to,
            generation,
            ..
        } => (
            member,
            group[member].switched(&to, Arrival { generation, at: 0 }),
        ),
        Step::SetAside(_) if world.read(server).is_none() => return,
        Step::SetAside(old) => {
            let Volume {
                name, uid, node, ..
            } = volume.clone();
            let order = (
                old.node,
                SetAside {
                    volume: name,
                    uid,
                    capacity: 0,
                    to: node,
                    generation: old.generation,
                },
            );
            if !world.api.set_aside.contains(&order) {
                world.change().set_aside.push(order);
            }
            (
                index,
                Volume {
                    superseded: None,
                    ..volume.clone()
                },
            )
        }
    };
    update(world, server, &cache, index, changed);
}
