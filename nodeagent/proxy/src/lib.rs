//! The node proxy: makes the addresses and the names of Services work on its node.
//!
//! It is a process beside the agent, so that neither notices when the other restarts. Every part of it follows the same
//! caches, which [`context`] holds.

mod context;
mod dns;
mod families;
mod firewall;
mod listeners;
mod options;
mod parts;
mod policies;
mod run;
mod scraping;
mod services;
#[cfg(test)]
mod twins;

pub use options::Options;
pub use run::{CommandLine, Error, run};
