//! Certificates are revoked, and people log in.

use crate::harness::Scenario;
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 0] = [];
