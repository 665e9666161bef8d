//! Clusters of several machines, which come and go.

mod compose;
mod losses;
pub(super) mod means;
mod mistakes;
mod stopping;
mod writers;

use super::World;
use crate::harness::Scenario;

pub const SCENARIOS: [Scenario<World>; 3] = [
    Scenario::apart("servers-join", mistakes::joining),
    Scenario::apart("servers-hang-move-and-leave", losses::hang_move_and_leave),
    Scenario::apart("servers-stop-in-order", stopping::in_order),
];

pub const LONG: [Scenario<World>; 2] =
    [Scenario::apart("five-machines", losses::five_machines), Scenario::apart("compose", compose::chaos)];
