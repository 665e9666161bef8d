//! Clusters of several machines, which come and go.

mod clones;
mod compose;
mod ipv6;
mod losses;
mod lossless;
mod mistakes;
mod stopping;
mod virtual_ips;
mod witness;
pub mod writers;

use keelson_harness::Scenario;

use super::World;

pub const SCENARIOS: [Scenario<World>; 11] = [
    Scenario::apart("servers-join", mistakes::joining),
    Scenario::apart("servers-hang-move-and-leave", losses::hang_move_and_leave),
    Scenario::apart("clones-stop", clones::stop),
    Scenario::apart("clones-take-over-when-told", clones::take_over).slow(),
    Scenario::apart("clones-among-servers", clones::among_servers).slow(),
    Scenario::apart("servers-stop-in-order", stopping::in_order),
    Scenario::apart("rollouts-and-drains-lose-no-request", lossless::quick),
    Scenario::apart("virtual-ips-move", virtual_ips::quick),
    Scenario::apart("virtual-ips-move-by-ndp", virtual_ips::by_ndp),
    Scenario::apart("ipv6-is-added", ipv6::added),
    Scenario::apart("two-servers-and-a-witness", witness::behind_a_slow_link).slow(),
];

pub const LONG: [Scenario<World>; 6] = [
    Scenario::apart("five-machines", losses::five_machines),
    Scenario::apart("compose", compose::chaos),
    Scenario::apart("hundred-rollouts", lossless::long),
    Scenario::apart("twenty-failovers", virtual_ips::long),
    Scenario::apart("ipv6-alone", ipv6::alone),
    Scenario::apart("ipv6-servers", ipv6::servers),
];
