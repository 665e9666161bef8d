//! StatefulSets, Jobs and their like: with orders that cannot be met, and while the processes behind them are killed.

mod disturbed;
mod hopeless;
mod objects;

use super::World;
use crate::harness::Scenario;

pub const SCENARIOS: [Scenario<World>; 3] = [
    Scenario::beside("workloads-that-cannot-succeed", hopeless::told_and_bounded),
    Scenario::beside("workloads-whose-claims-change", hopeless::claims),
    Scenario::alone("workloads-under-random-kills", disturbed::same_end),
];
