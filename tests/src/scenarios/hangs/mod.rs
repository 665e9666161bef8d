//! A shim, containerd or a volume hangs under a pod.

use super::World;
use crate::harness::Scenario;

pub(super) const SCENARIOS: [Scenario<World>; 0] = [];

pub(super) const LONG: [Scenario<World>; 0] = [];
