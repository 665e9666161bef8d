//! Several teams share a cluster.

mod claims;
mod identities;
mod keys;
mod machine;
mod neighbours;

use keelson_harness::Scenario;

use super::World;

pub fn scenarios() -> Vec<Scenario<World>> {
    let mut scenarios = Vec::new();
    scenarios.extend(claims::SCENARIOS);
    scenarios.extend(identities::SCENARIOS);
    scenarios.extend(keys::SCENARIOS);
    scenarios.extend(machine::SCENARIOS);
    scenarios.extend(neighbours::SCENARIOS);
    scenarios
}
