//! The node proxy: makes the addresses and the names of Services work on its node.
//!
//! It is a process beside the agent, so that neither notices when the other restarts. Every part of
//! it follows the same caches, which [`context`] holds.

mod context;
mod dns;
mod domain;
mod firewall;
mod listeners;
mod observations;
pub mod options;
mod parts;
mod policies;
mod process;
mod run;
#[cfg(test)]
mod saved_ruleset;
mod scraping;
mod services;
#[cfg(test)]
mod twins;

pub use process::process;
