//! A process that hangs is replaced, and one that is slow is not.

use super::World;
use crate::harness::Scenario;

pub(super) const SCENARIOS: [Scenario<World>; 0] = [];

pub(super) const LONG: [Scenario<World>; 0] = [];
