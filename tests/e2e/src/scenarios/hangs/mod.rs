//! A shim or a volume hangs under a pod, and what pods leave behind on their node.

mod hung_mount;
mod leftovers;
mod stalled_pods;

use keelson_harness::Scenario;

use super::World;
use super::steady::on_one_node;

pub(super) const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::apart("ended-pods-keep-only-logs", || {
        on_one_node(1, leftovers::of_an_ended_pod)
    }),
    Scenario::apart("hung-shims-and-volumes", || {
        on_one_node(1, stalled_pods::hold_up_only_themselves)
    })
    .slow(),
];

pub(super) const LONG: [Scenario<World>; 1] = [Scenario::apart("two-thousand-pods", || {
    on_one_node(1, leftovers::of_many_pods)
})];
