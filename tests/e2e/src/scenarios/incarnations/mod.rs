//! Restores and recoveries of clusters with several machines, and what meets them.

mod encryption;
mod sequences;
mod superseding;

use keelson_harness::Scenario;

use super::World;

pub const SCENARIOS: [Scenario<World>; 3] = [
    Scenario::apart("a-restore-supersedes", superseding::by_a_restore),
    Scenario::apart(
        "servers-compare-their-encryption",
        encryption::at_join_and_start,
    ),
    Scenario::apart("a-sequence-of-operations", sequences::short).slow(),
];

pub const LONG: [Scenario<World>; 2] = [
    Scenario::apart("chosen-sequences", sequences::chosen),
    Scenario::apart("seeded-sequences", sequences::seeded),
];
