//! What the machine's other users and its terminal see of a cluster.

use crate::harness::Scenario;
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 0] = [];
