//! What pods take of a node's disks and memory has a bound.

use super::World;
use crate::harness::Scenario;

pub(super) const SCENARIOS: [Scenario<World>; 0] = [];

pub(super) const LONG: [Scenario<World>; 0] = [];
