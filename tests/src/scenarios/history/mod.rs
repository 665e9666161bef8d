//! The history: its commands on the shared cluster, and against reality on servers that are killed.

mod commands;
mod reality;

use super::World;
use crate::harness::Scenario;

pub const SCENARIOS: [Scenario<World>; 3] = [
    Scenario::beside("history-of-objects", commands::of_objects),
    Scenario::beside("history-of-a-namespace", commands::of_a_namespace),
    Scenario::beside("history-of-custom-resources", commands::of_custom_resources),
];

pub const LONG: [Scenario<World>; 1] = [Scenario::apart("history-against-reality", reality::with_killed_servers)];
