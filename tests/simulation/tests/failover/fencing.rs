//! The guard, the agent and the controller, as thin shells around the real planners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keelson_fencing::LeaseId;
use keelson_fencing::binding::{self, Binding, Inputs, fence_key};
use keelson_fencing::holder::Lease;
use keelson_fencing::survey::Survey;
use keelson_fencing::takeover::{self, Stage};
use rand::seq::IndexedRandom as _;

use crate::world::{
    Bug, Condition, DATABASE, MACHINES, NAMES, NODES, Node, Objects, Pod, TICK, World,
    machine_named, membership,
};
use crate::{standby, store};

/// It is shorter than in a real cluster, so that more leases are revoked while they are held.
const ABANDONED_AFTER: Duration = Duration::from_secs(40);

fn is_time_to_ask(world: &World) -> bool {
    world.now.as_millis().is_multiple_of(3 * TICK.as_millis())
}

fn kill_uncovered(world: &mut World, node: usize, lease: Lease, pods: &BTreeMap<u64, LeaseId>) {
    let now = world.machines[node].clock;
    for (uid, _) in pods.iter().filter(|(_, id)| !lease.covers(**id, now)) {
        world.counts.killed += usize::from(world.memory(node).running.remove(uid).is_some());
    }
}

pub fn guard(world: &mut World, node: usize) {
    if world.suffers(node, Condition::GuardHangs) {
        return;
    }
    let (lease, orders) = (
        world.memory(node).holder.lease,
        world.memory(node).orders.clone(),
    );
    if !world.has_bug(Bug::OnlyTheAgentKills) {
        kill_uncovered(world, node, lease, &orders);
    }
    world.memory(node).report = (lease, orders);
    if is_time_to_ask(world) {
        (0..MACHINES).for_each(|voter| renew(world, node, voter));
    }
}

fn renew(world: &mut World, node: usize, voter: usize) {
    let (asked_at, life) = (world.machines[node].clock, world.memory(node).life);
    world.send(node, voter, move |world| {
        let Some(mut promise) = store::promise(world, voter, node) else {
            return;
        };
        if world.has_bug(Bug::OneVoterIsEnough) {
            promise.membership = Some(membership(1, &[&BTreeSet::from([promise.voter])]));
        }
        world.send(voter, node, move |world| {
            let asked_at = if world.has_bug(Bug::CountsFromReceipt) {
                world.machines[node].clock
            } else {
                asked_at
            };
            if world.memory(node).life == life {
                world.memory(node).holder.count(promise, asked_at);
            }
        });
    });
}

pub fn agent(world: &mut World, node: usize) {
    if world.suffers(node, Condition::AgentHangs) {
        return;
    }
    let (lease, orders) = (
        world.memory(node).report.0,
        world.memory(node).orders.clone(),
    );
    kill_uncovered(world, node, lease, &orders);
    if world.read(node).is_some() {
        world.machines[node].last_heartbeat = world.now;
    }
    let Some(cache) = world.watch(node).or(world.memory(node).agent_cache.take()) else {
        return;
    };
    world.memory(node).agent_cache = Some(cache.clone());
    cache
        .pods_on(node)
        .for_each(|pod| bind_and_start(world, pod));
    // A deleted pod takes a while to end.
    if world.chance(0.1) {
        world
            .memory(node)
            .running
            .retain(|uid, _| cache.has_pod(*uid));
    }
    let memory = world.memory(node);
    memory
        .orders
        .retain(|uid, _| cache.has_pod(*uid) || memory.running.contains_key(uid));
    memory
        .mounted
        .retain(|uid| cache.has_pod(*uid) || memory.running.contains_key(uid));
    let Node { version, fence } = &cache.nodes[node];
    if fence.as_ref().is_some_and(|(_, pods)| {
        !memory
            .orders
            .iter()
            .any(|(uid, id)| pods.contains(&fence_key(uid, *id)))
    }) {
        set_fence(world, node, node, *version, None);
    }
}

fn bind_and_start(world: &mut World, pod: Pod) {
    let (now, ignores_lease) = (
        world.machines[pod.node].clock,
        world.has_bug(Bug::RestartsWithoutLease),
    );
    let memory = world.memory(pod.node);
    let lease = memory.report.0;
    let (ordered, guarded) = (
        memory.orders.get(&pod.uid).copied(),
        memory.report.1.get(&pod.uid).copied(),
    );
    let inputs = Inputs {
        binding: pod.binding,
        is_wanted: Some(pod.asks),
        ordered,
        guarded,
        held: lease.held(now),
    };
    match binding::plan(inputs) {
        binding::Step::Wait => {}
        binding::Step::Guard(id) => memory.orders.extend([(pod.uid, id)]),
        binding::Step::Bind(id) => world.write(pod.node, move |world| {
            update_pod(
                world,
                Pod {
                    binding: Binding::Bound(id),
                    ..pod
                },
            );
        }),
        binding::Step::Unbind => {
            // The agent waits for this response, unless it is lost.
            let is_written = world.read(pod.node).is_some()
                && update_pod(
                    world,
                    Pod {
                        binding: Binding::Unfenced,
                        ..pod
                    },
                );
            if is_written && world.chance(0.8) {
                world.memory(pod.node).orders.remove(&pod.uid);
            }
        }
        binding::Step::RunUnder(id) if !lease.covers(id, now) && !ignores_lease => {}
        binding::Step::RunUnder(_) | binding::Step::RunUnfenced => {
            if pod.identity != DATABASE || standby::mount(world, pod) {
                world.memory(pod.node).running.insert(pod.uid, pod);
            }
        }
    }
}

fn is_unchanged(world: &World, pod: Pod) -> bool {
    world.api.pods[pod.identity].is_some_and(|stored| stored.version == pod.version)
}

pub fn update_pod(world: &mut World, pod: Pod) -> bool {
    let is_unchanged = is_unchanged(world, pod);
    if is_unchanged {
        let objects = world.change();
        objects.pods[pod.identity] = Some(Pod {
            version: objects.revision,
            ..pod
        });
    }
    is_unchanged
}

fn set_fence(
    world: &mut World,
    from: usize,
    node: usize,
    version: u64,
    fence: Option<(Stage, BTreeSet<String>)>,
) {
    world.write(from, move |world| {
        if world.api.nodes[node].version == version {
            let objects = world.change();
            objects.nodes[node] = Node {
                version: objects.revision,
                fence,
            };
        }
    });
}

pub fn controller(world: &mut World, server: usize) {
    for kind in 0..3 {
        if let Some(objects) = world.watch(server) {
            let caches = &mut world.memory(server).controller.caches;
            caches.get_or_insert_with(|| std::array::from_fn(|_| objects.clone()))[kind] =
                objects.clone();
        }
    }
    if !is_time_to_ask(world) {
        return;
    }
    (0..MACHINES).for_each(|voter| ask_for_statement(world, server, voter));
    let (now, memory) = (
        world.machines[server].clock,
        &mut world.memory(server).controller,
    );
    let Some([pods, nodes, _]) = memory.caches.clone() else {
        return;
    };
    memory
        .statements
        .retain(|_, (_, at)| now < *at + Duration::from_secs(2));
    let statements = Vec::from_iter(
        memory
            .statements
            .values()
            .map(|(statement, _)| statement.clone()),
    );
    if let Some(survey) = Survey::of(&statements) {
        NODES
            .into_iter()
            .for_each(|node| take_over(world, server, &survey, node, &pods, &nodes.nodes[node]));
    }
}

fn ask_for_statement(world: &mut World, server: usize, voter: usize) {
    world.send(server, voter, move |world| {
        let Some(mut statement) = store::statement(world, voter) else {
            return;
        };
        if world.has_bug(Bug::NoWaitAfterRevocation) {
            statement
                .nodes
                .values_mut()
                .for_each(|silence| silence.earlier_millis = u64::MAX);
        }
        world.send(voter, server, move |world| {
            let now = world.machines[server].clock;
            world
                .memory(server)
                .controller
                .statements
                .insert(voter, (statement, now));
        });
    });
}

fn take_over(
    world: &mut World,
    server: usize,
    survey: &Survey<'_>,
    node: usize,
    cache: &Objects,
    object: &Node,
) {
    let (now, seen) = (
        world.machines[server].clock,
        &mut world.memory(server).controller.seen[node],
    );
    if seen.0 != object.version {
        *seen = (object.version, now);
    }
    let fence = object
        .fence
        .as_ref()
        .map(|(stage, _)| (*stage, now - seen.1));
    let is_abandoned = world.now > world.machines[node].last_heartbeat + ABANDONED_AFTER;
    let listed = object
        .fence
        .clone()
        .map(|(_, pods)| pods)
        .unwrap_or_default();
    let pods = Vec::from_iter(cache.pods_on(node));
    let key = |pod: &Pod| pod.binding.lease().map(|id| fence_key(pod.uid, id));
    let views = pods.iter().map(|pod| takeover::Pod {
        binding: pod.binding,
        is_listed: key(pod).is_some_and(|key| listed.contains(&key)),
        is_stranded: fence.is_some() || is_abandoned,
        is_irreplaceable: false,
    });
    // These guards renew also without pods, so any silence counts.
    let subject = takeover::Node {
        name: NAMES[node],
        fence,
        is_abandoned,
        has_watchdog: false,
        is_survey_later: true,
    };
    for step in takeover::plan(survey, &subject, &Vec::from_iter(views)) {
        match step {
            takeover::Step::Revoke { epoch } => {
                world.write(server, move |world| store::revoke(world, node, epoch))
            }
            takeover::Step::Fence { stage, pods: added } => {
                let listed = listed
                    .iter()
                    .cloned()
                    .chain(added.iter().filter_map(|index| key(&pods[*index])))
                    .collect();
                set_fence(world, server, node, object.version, Some((stage, listed)));
            }
            takeover::Step::Replace(index) => {
                let pod = pods[index];
                world.write(server, move |world| {
                    if is_unchanged(world, pod) {
                        world.change().pods[pod.identity] = None;
                        world.counts.replaced += 1;
                    }
                });
            }
        }
    }
}

/// Stands for the StatefulSet controller and the scheduler, whose caches are stale too.
pub fn scheduler(world: &mut World, server: usize) {
    let Some([pods, nodes, volumes]) = world.memory(server).controller.caches.clone() else {
        return;
    };
    for identity in (0..2).filter(|identity| pods.pods[*identity].is_none()) {
        let any = *NODES.choose(&mut world.random).expect("there are nodes");
        let node = if identity == DATABASE {
            machine_named(&volumes.volumes[0].node)
        } else {
            any
        };
        if nodes.nodes[node].fence.is_some()
            || (identity == DATABASE && volumes.volumes[0].failover.is_some())
        {
            continue;
        }
        world.write(server, move |world| {
            let objects = world.change();
            let (uid, version) = (objects.revision, objects.revision);
            objects.pods[identity].get_or_insert(Pod {
                uid,
                version,
                identity,
                node,
                asks: true,
                binding: Binding::Undecided,
            });
        });
    }
}
