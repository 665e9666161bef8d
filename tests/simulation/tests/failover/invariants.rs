//! What must hold at every tick, and at the end.

use keelson_volumes::standby::Freshness;

use crate::world::{Bug, DATABASE, NAMES, NODES, Pod, World};

fn executing(world: &World) -> Vec<Pod> {
    let active = NODES.into_iter().filter(|node| world.is_active(*node));
    active
        .flat_map(|node| world.machines[node].memory.running.values().copied())
        .collect()
}

pub fn check(world: &mut World, is_gentle: bool) -> Result<(), String> {
    if is_gentle && world.counts.killed + world.counts.replaced > 0 {
        return Err("a harmless fault has stopped a pod".to_owned());
    }
    for pod in executing(world) {
        if !world.api.has_pod(pod.uid) {
            check_replaced(world, pod)?;
        } else if pod.identity == DATABASE {
            world.last_write = world.now;
            if world
                .api
                .volumes
                .iter()
                .any(|volume| volume.node != NAMES[pod.node])
            {
                return Err(format!(
                    "there are two writable copies, and {pod:?} uses the old one"
                ));
            }
        }
    }
    world.violation.take().map_or(Ok(()), Err)
}

/// A replaced pod runs only on a machine that has just woken up, and then no node that knows of its
/// successor reaches it.
fn check_replaced(world: &World, old: Pod) -> Result<(), String> {
    if world.now > world.machines[old.node].excused_until {
        return Err(format!("{old:?} runs after it was replaced"));
    }
    for client in NODES
        .into_iter()
        .filter(|client| world.are_linked(*client, old.node))
    {
        let Some(known) = &world.machines[client].memory.agent_cache else {
            continue;
        };
        let mut listed = known.nodes[old.node]
            .fence
            .iter()
            .flat_map(|(_, pods)| pods);
        let is_listed = listed.any(|key| key.starts_with(&format!("{}/", old.uid)));
        let is_refused = is_listed && !world.has_bug(Bug::TrafficIsNotRefused);
        if !is_refused && known.pods[old.identity].is_some_and(|new| new.uid > old.uid) {
            return Err(format!(
                "{} reaches two pods of one identity, of which {old:?} is the old one",
                NAMES[client]
            ));
        }
    }
    Ok(())
}

/// Without faults, both pods come to run, no node stays fenced, and the standby is current again.
pub fn check_settled(world: &World) -> Result<(), String> {
    let is_settled = executing(world).len() == 2
        && world.api.nodes.iter().all(|node| node.fence.is_none())
        && world
            .api
            .volumes
            .iter()
            .all(|volume| volume.freshness() == Freshness::Current);
    let holdings = world.machines[..2]
        .iter()
        .map(|machine| &machine.holdings)
        .collect::<Vec<_>>();
    if is_settled {
        Ok(())
    } else {
        Err(format!("it does not settle: {:?}\n{holdings:?}", world.api))
    }
}
