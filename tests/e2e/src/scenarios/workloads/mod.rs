//! StatefulSets, Jobs and their like: with orders that cannot be met, and while the processes
//! behind them are killed.

mod disturbed;
mod hopeless;
mod objects;

use keelson_harness::Scenario;

use super::World;

pub fn scenarios() -> Vec<Scenario<World>> {
    let mut scenarios = vec![
        Scenario::beside("workloads-that-cannot-succeed", hopeless::told_and_bounded),
        Scenario::beside("workloads-whose-claims-change", hopeless::claims),
        Scenario::beside("a-claim-goes-half-bound", hopeless::half_bound),
    ];
    // A search for bugs, in which the same seed hits other moments each time: it runs when asked
    // for.
    if std::env::var_os("WORKLOAD_SEED").is_some() {
        scenarios.push(Scenario::alone(
            "workloads-under-random-kills",
            disturbed::same_end,
        ));
    }
    scenarios
}
