//! The pods of this node, one actor each.
//!
//! [`dispatcher`] gives every pod an [`actor`], after a check whether a new one may be here ([`admission`]). The
//! actor keeps three things up to date: the pod as the API has it, what the runtime shows of it ([`observation`]), and
//! what the agent remembers ([`memory`]). From these [`plan`] decides what to do, [`status`] what to report, both
//! without I/O; [`execute`] does it.

pub mod actor;
pub mod admission;
pub mod allocation;
pub mod cgroups;
pub mod deadline;
pub mod dispatcher;
pub mod dns;
pub mod execute;
pub mod farewell;
#[cfg(test)]
mod fixtures;
pub mod hooks;
mod host_ports;
pub mod link;
pub mod memory;
#[doc(hidden)]
pub mod message;
mod mirrors;
pub mod observation;
pub mod plan;
pub mod qos;
pub mod references;
mod resizing;
mod restart_all;
pub mod security;
pub mod state_file;
pub mod static_pods;
pub mod status;
pub mod status_patch;
mod swap;

pub use crate::events;
#[doc(hidden)]
pub use crate::released::spec;
pub use crate::retry::backoff;
#[doc(hidden)]
pub use message as mail;
