//! The history: its commands on the shared cluster, and against reality on servers that are killed.

mod commands;
mod floods;
mod newcomers;
mod reality;
mod restores;

use keelson_harness::Scenario;

use super::World;

pub const SCENARIOS: [Scenario<World>; 4] = [
    Scenario::beside("history-of-objects", commands::of_objects),
    Scenario::beside("history-of-a-namespace", commands::of_a_namespace),
    Scenario::beside("history-of-custom-resources", commands::of_custom_resources),
    Scenario::beside("history-of-secrets", newcomers::read_no_earlier_secret),
];

pub const APART: [Scenario<World>; 2] = [
    Scenario::apart(
        "history-after-restores",
        restores::after_restores_and_damage,
    )
    .slow(),
    Scenario::apart("history-under-a-flood", floods::of_one_namespace).slow(),
];

pub const LONG: [Scenario<World>; 1] = [Scenario::apart(
    "history-against-reality",
    reality::with_killed_servers,
)];
