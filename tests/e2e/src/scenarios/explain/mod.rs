//! `keelson why`, `plan`, `trace` and `support` on a cluster of their own: they look at all of it,
//! and play nodes in it.

mod as_kubectl;
mod costs;
mod machines;
mod observed;
mod promises;
mod reality;
mod rights;
mod settings;
mod situations;
mod strained;

use keelson_harness::{Network, Output, Result, Scenario, Shape, program, run};
use serde_json::Value;
use situations::{IN_STATUS, OBSERVED};

use super::{World, life_cycle};

pub const SCENARIOS: [Scenario<World>; 7] = [
    Scenario::apart("explain", quick),
    Scenario::apart("why-observes", observations),
    Scenario::apart("why-all-observations", all_observations).slow(),
    Scenario::apart("why-sees-the-machine", strained::run).slow(),
    Scenario::apart("plan-as-kubectl", || on_a_cluster(as_kubectl::run)),
    Scenario::apart("explain-more-plans", more_plans).slow(),
    Scenario::apart("explain-on-several-machines", machines::run),
];
pub const LONG: [Scenario<World>; 2] = [
    Scenario::apart("why-everything", all_situations),
    Scenario::apart("plan-against-reality", all_seeds),
];

fn on_a_cluster(work: impl FnOnce(&World) -> Result<()>) -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    // Nodes are lost sooner.
    world
        .own_flags
        .push("controllers=--node-monitor-grace-period=25s".to_owned());
    life_cycle::up(&mut world)?;
    work(&world)?;
    life_cycle::purge(&mut world)
}

fn quick() -> Result<()> {
    on_a_cluster(|world| {
        let healthy = keelson(world, "why", None)?.stdout;
        assert_eq!(
            healthy,
            "Nothing is wrong in the cluster (1 node, 0 pods).\n"
        );
        situations::run(world, IN_STATUS, true)?;
        rights::run(world)?;
        reality::run(world, 2)?;
        promises::run(world)?;
        costs::run(world)
    })
}

fn observations() -> Result<()> {
    on_a_cluster(|world| {
        situations::run(world, OBSERVED, true)
            .and_then(|()| observed::run(world))
            .and_then(|()| settings::run(world))
    })
}

fn all_observations() -> Result<()> {
    on_a_cluster(|world| situations::run(world, OBSERVED, false))
}

/// Not the seeds that lose a node, which takes half a minute.
fn more_plans() -> Result<()> {
    on_a_cluster(|world| {
        [0, 1, 7, 18]
            .into_iter()
            .try_for_each(|seed| reality::run(world, seed))
    })
}

fn all_situations() -> Result<()> {
    on_a_cluster(|world| {
        situations::run(world, IN_STATUS, false).and_then(|()| situations::of_nodes(world))
    })
}

/// `PLAN_SEEDS=40..50` chooses others.
fn all_seeds() -> Result<()> {
    let seeds = std::env::var("PLAN_SEEDS").unwrap_or_else(|_| "0..40".to_owned());
    let (first, end) = seeds.split_once("..").ok_or("PLAN_SEEDS is FIRST..END")?;
    let mut seeds = first.parse::<u64>()?..end.parse()?;
    on_a_cluster(|world| seeds.try_for_each(|seed| reality::run(world, seed)))
}

/// With the administrator's kubeconfig, as from another machine.
fn keelson(world: &World, words: &str, input: Option<&str>) -> Result<Output> {
    let kubeconfig = format!(
        "--kubeconfig={}",
        world
            .cluster
            .configuration()
            .join("admin.kubeconfig")
            .display()
    );
    run(
        program("keelson")?,
        &Vec::from_iter(words.split_whitespace().chain([&*kubeconfig])),
        input,
    )
}

pub(super) fn report(world: &World, words: &str, input: Option<&str>) -> Result<Value> {
    let output = keelson(world, &format!("{words} -o json"), input)?;
    serde_json::from_str(&output.stdout)
        .map_err(|_| format!("keelson {words}: {}", output.stderr).into())
}

fn items<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map_or(&[], Vec::as_slice)
}
