//! The configuration file, and what `up` checks before it changes anything.

use super::World;
use crate::harness::Scenario;

pub const SCENARIOS: [Scenario<World>; 0] = [];
