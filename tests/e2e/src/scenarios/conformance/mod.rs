//! The specs that became part of Kubernetes' conformance suite after 1.28, enacted anew: the same
//! requests, and the same facts demanded of the responses. Each is named by a part of its name in
//! the suite, and has a namespace of its own.
//!
//! Where the suite polls, these watch. So they check the first state that the suite could meet, not
//! one that came by chance.

mod certificates;
mod collection;
mod discovery;
mod jobs;
mod kinds;
mod life_cycle;
mod machinery;
mod migration;
mod network;
mod pods;
mod policies;
mod resize;
mod selectable_fields;
mod stage;
mod tightened;
mod watch;

use keelson_harness::{Result, Scenario, catching, is_timeout, side_by_side};
use stage::{Spec, Stage};

use super::World;

/// Four areas run at a time. More specs would finish no sooner on two CPUs, and each of their waits
/// would come nearer to its limit.
const SPECS_AT_ONCE: usize = 3;

pub const SCENARIOS: [Scenario<World>; 13] = [
    Scenario::beside("conformance-of-resizing", |world| {
        enact(world, "resizing", resize::SPECS)
    }),
    Scenario::beside("conformance-of-jobs", |world| {
        enact(world, "jobs", jobs::SPECS)
    }),
    Scenario::beside("conformance-of-pods", |world| {
        enact(world, "pods", pods::SPECS)
    }),
    Scenario::beside("conformance-of-services", |world| {
        enact(world, "services", network::SPECS)
    }),
    Scenario::beside("conformance-of-kinds", |world| {
        enact(world, "kinds", kinds::SPECS)
    }),
    Scenario::beside("conformance-of-discovery", |world| {
        enact(world, "discovery", discovery::SPECS)
    }),
    Scenario::beside("conformance-of-machinery", |world| {
        enact(world, "machinery", machinery::SPECS)
    }),
    Scenario::beside("conformance-of-selecting", |world| {
        enact(world, "selecting", selectable_fields::SPECS)
    }),
    Scenario::beside("conformance-of-admission", |world| {
        enact(world, "admission", policies::SPECS)
    }),
    Scenario::beside("conformance-of-older-specs", |world| {
        enact(world, "older-specs", tightened::SPECS)
    }),
    Scenario::beside("conformance-of-certificates", |world| {
        enact(world, "certificates", certificates::SPECS)
    }),
    Scenario::beside("conformance-of-migration", |world| {
        enact(world, "migration", migration::SPECS)
    }),
    // Others count the nodes.
    Scenario::alone("conformance-of-nodes", |world| {
        enact(world, "nodes", kinds::OF_NODES)
    }),
];

/// Runs the specs of an area side by side, and fails with all that do not hold.
fn enact(world: &World, area: &str, specs: &[Spec]) -> Result<()> {
    let numbered = Vec::from_iter(specs.iter().enumerate());
    let outcomes = side_by_side(SPECS_AT_ONCE, &numbered, |&(number, &(name, run))| {
        let outcome = catching(|| run(&Stage::new(world, format!("conformance-{area}-{number}"))?));
        outcome.err().map(|error| format!("{name}: {error}"))
    });
    let mut failures = Vec::from_iter(outcomes.into_iter().flatten());
    println!(
        "conformance of {area}: {} of {} specs hold",
        specs.len() - failures.len(),
        specs.len()
    );
    // The first decides whether there is a second try.
    failures.sort_by_key(|failure| is_timeout(failure));
    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures.join("\n").into())
    }
}
