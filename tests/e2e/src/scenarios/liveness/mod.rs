//! A process that hangs is replaced, and one that is slow is not.

mod hung;
mod killed;
mod runtime_restart;
mod site;
mod slow;
mod stops_and_kills;

use keelson_harness::Scenario;

use super::World;

pub(super) const SCENARIOS: [Scenario<World>; 5] = [
    Scenario::apart(
        "pods-end-while-containerd-restarts",
        runtime_restart::pods_keep_their_exit_codes,
    ),
    Scenario::apart("hung-processes", hung::processes),
    Scenario::apart("hung-threads", hung::threads).slow(),
    Scenario::apart("killed-store-is-named", killed::store).slow(),
    Scenario::apart("slow-is-not-hung", slow::is_not_hung).slow(),
];

pub(super) const LONG: [Scenario<World>; 1] =
    [Scenario::apart("stops-and-kills", stops_and_kills::seeded)];
