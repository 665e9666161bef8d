//! Clusters of several machines, which come and go.

mod compose;
mod losses;
mod lossless;
pub(super) mod means;
mod mistakes;
mod stopping;
mod virtual_ips;
mod writers;

use super::World;
use crate::harness::Scenario;

pub const SCENARIOS: [Scenario<World>; 6] = [
    Scenario::apart("servers-join", mistakes::joining),
    Scenario::apart("servers-hang-move-and-leave", losses::hang_move_and_leave),
    Scenario::apart("servers-stop-in-order", stopping::in_order),
    Scenario::apart("rollouts-and-drains-lose-no-request", lossless::quick),
    Scenario::apart("virtual-ips-move", virtual_ips::quick),
    Scenario::apart("virtual-ips-move-by-ndp", virtual_ips::by_ndp),
];

pub const LONG: [Scenario<World>; 4] = [
    Scenario::apart("five-machines", losses::five_machines),
    Scenario::apart("compose", compose::chaos),
    Scenario::apart("hundred-rollouts", lossless::long),
    Scenario::apart("twenty-failovers", virtual_ips::long),
];
