//! One tenant does not stop the pods, logs and ports of the others.

use crate::harness::Scenario;
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 0] = [];
