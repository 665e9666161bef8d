//! Secrets are encrypted at rest, and keys are rotated.

use crate::harness::Scenario;
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 0] = [];
