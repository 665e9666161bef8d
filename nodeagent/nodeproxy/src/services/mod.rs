//! The addresses of Services, as this node serves them.
//!
//! [`planner`] says what one Service needs, without reading anything else; [`guard`] takes out what
//! it may not have; [`claims`] joins what all want; [`table`] finds the difference to what the
//! kernel holds and writes that. [`proxy`] follows the caches and drives the others. While one
//! change is written, the next ones gather: an idle proxy acts at once, a busy one in groups.

mod claims;
mod endpoints;
mod exposure;
mod frontend;
mod guard;
mod health_checks;
mod host_ports;
pub mod loopback;
mod metrics;
mod nodes;
mod planner;
mod proxy;
mod same_bridge;
mod table;
mod tables;
mod virtual_ips;

pub use proxy::run;
pub use table::{NAME as TABLE, tallies};
