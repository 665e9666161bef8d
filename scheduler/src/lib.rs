//! The scheduler: gives each pod that has none a node, by Kubernetes' own rules.
//!
//! The core is pure: [`cluster`] is what it knows, [`filters`] and [`scores`] evaluate nodes,
//! [`decide`] chooses one, [`queue`] says whose turn it is, [`hints`] whom a change can help,
//! [`preempt`] finds room for the important. The shell feeds it from caches and posts what it
//! decides: `service` is the actor, `outcome` what it tells the API server.
//!
//! A decision is *assumed* at once and bound in the background, so that deciding never waits for
//! the network.

#![forbid(unsafe_code)]

mod advice;
pub mod cluster;
pub mod configuration;
pub mod decide;
mod devices;
pub mod extenders;
pub mod filters;
pub mod hints;
mod metrics;
mod moves;
mod options;
mod outcome;
mod plugin;
pub mod preempt;
mod process;
pub mod profile;
pub mod queue;
mod reservations;
mod run;
pub mod scores;
mod service;
#[cfg(test)]
mod testing;

pub use options::Options;
pub use process::process;
pub use run::{Error, run};
