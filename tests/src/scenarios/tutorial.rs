//! The commands of the manual's tutorial.

use super::World;
use crate::harness::Scenario;

pub const SCENARIOS: [Scenario<World>; 0] = [];
