//! What a user does, and what may happen meanwhile: each file one story.

mod acme;
mod add_ons;
mod admission_policies;
mod applications;
pub(crate) mod asking;
mod bad_input;
mod between_nodes;
mod bounds;
mod configuration;
mod conformance;
mod custom_names;
mod default_runtime;
mod disks;
mod exclusive_cpus;
mod explain;
mod faults;
mod full_store;
mod gateway_api;
mod hangs;
mod history;
mod host_ports;
mod import;
mod in_cluster;
mod incarnations;
mod ingress;
mod joining;
mod kubectl;
mod large_objects;
mod leaving;
mod life_cycle;
mod liveness;
mod lost_quorum;
mod machines;
mod marks;
mod moving_over;
mod names;
mod network;
mod network_policy;
mod one_node;
mod operations;
mod operator;
mod other_plugins;
mod paths;
mod pods;
mod policies;
mod readme;
mod rented_machines;
mod restores;
pub mod rollouts;
mod safe_defaults;
mod saved_ruleset;
mod scraping;
mod servers;
mod service_cidrs;
mod services;
mod sharing;
mod sites;
mod steady;
mod storage;
mod store_power;
mod tenfold;
mod together;
mod tutorial;
mod workloads;
mod world;

use keelson_harness::Scenario;
pub use world::{World, test_flags};

/// Every scenario: `up` makes the shared cluster and `purge` removes it.
pub fn all() -> Vec<Scenario<World>> {
    let mut on_the_cluster = Vec::from(readme::SCENARIOS);
    on_the_cluster.extend(kubectl::SCENARIOS);
    on_the_cluster.extend(network::SCENARIOS);
    on_the_cluster.extend(network_policy::SCENARIOS);
    on_the_cluster.extend(services::SCENARIOS);
    on_the_cluster.extend(leaving::SCENARIOS);
    on_the_cluster.extend(host_ports::SCENARIOS);
    on_the_cluster.extend(ingress::SCENARIOS);
    on_the_cluster.extend(gateway_api::SCENARIOS);
    on_the_cluster.extend(moving_over::scenarios());
    on_the_cluster.extend(names::SCENARIOS);
    on_the_cluster.extend(in_cluster::SCENARIOS);
    on_the_cluster.extend(scraping::SCENARIOS);
    on_the_cluster.extend(applications::SCENARIOS);
    on_the_cluster.extend(storage::SCENARIOS);
    on_the_cluster.extend(pods::scenarios());
    on_the_cluster.extend(bounds::SCENARIOS);
    on_the_cluster.extend(policies::SCENARIOS);
    on_the_cluster.extend(admission_policies::SCENARIOS);
    on_the_cluster.extend(conformance::SCENARIOS);
    on_the_cluster.extend(history::SCENARIOS);
    on_the_cluster.extend(operator::SCENARIOS);
    on_the_cluster.extend(bad_input::SCENARIOS);
    on_the_cluster.extend(sharing::scenarios());
    on_the_cluster.extend(faults::SCENARIOS);
    on_the_cluster.extend(workloads::scenarios());
    on_the_cluster.push(Scenario::alone(
        "down-and-up-again",
        life_cycle::down_and_up_again,
    ));
    on_the_cluster.extend(lost_quorum::SCENARIOS);
    // Scenarios that run in parallel come first: a scenario that runs alone would split them up.
    on_the_cluster.sort_by_key(Scenario::runs_alone);

    let mut scenarios = vec![Scenario::alone("up", life_cycle::up)];
    scenarios.extend(on_the_cluster);
    scenarios.push(Scenario::alone("purge", life_cycle::purge));
    scenarios.push(Scenario::apart(
        "two-clusters-at-once",
        life_cycle::two_at_once,
    ));
    scenarios.extend([other_plugins::SCENARIO, default_runtime::SCENARIO]);
    scenarios.extend(between_nodes::SCENARIOS);
    scenarios.extend(operations::SCENARIOS);
    scenarios.extend(history::APART);
    scenarios.extend(disks::SCENARIOS);
    scenarios.push(full_store::SCENARIO);
    scenarios.extend(one_node::SCENARIOS);
    scenarios.extend(steady::SCENARIOS);
    scenarios.extend(liveness::SCENARIOS);
    scenarios.extend(hangs::SCENARIOS);
    scenarios.extend(configuration::SCENARIOS);
    scenarios.extend(explain::SCENARIOS);
    scenarios.push(marks::SCENARIO);
    scenarios.push(acme::SCENARIO);
    scenarios.extend(joining::SCENARIOS);
    scenarios.extend(servers::SCENARIOS);
    scenarios.extend(sites::SCENARIOS);
    scenarios.extend(rollouts::SCENARIOS);
    scenarios.extend(incarnations::SCENARIOS);
    scenarios.extend(restores::SCENARIOS);
    scenarios.extend(safe_defaults::SCENARIOS);
    scenarios.push(together::SCENARIO);
    scenarios.extend(store_power::SCENARIOS);
    scenarios.extend(tutorial::SCENARIOS);
    scenarios.extend(import::scenarios());
    scenarios
}

/// Returns the scenarios that run only when they are named: they take long, measure, or need
/// Docker.
pub fn long() -> Vec<Scenario<World>> {
    servers::LONG
        .into_iter()
        .chain(history::LONG)
        .chain(explain::LONG)
        .chain(acme::LONG)
        .chain(steady::LONG)
        .chain(large_objects::LONG)
        .chain(liveness::LONG)
        .chain(hangs::LONG)
        .chain(incarnations::LONG)
        .chain([
            exclusive_cpus::LONG,
            paths::LONG,
            store_power::LONG,
            tenfold::LONG,
        ])
        .chain(rollouts::LONG)
        .chain(disks::LONG)
        .chain([
            custom_names::LONG,
            rented_machines::LONG,
            service_cidrs::LONG,
            together::LONG,
        ])
        .collect()
}
