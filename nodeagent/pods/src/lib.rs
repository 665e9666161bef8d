//! The pods of this node, one actor each.
//!
//! [`dispatcher`] gives every pod an [`actor`], after a check whether a new one may be here
//! ([`admission`]). The actor keeps three things up to date: the pod as the API has it, what the
//! runtime shows of it ([`observation`]), and what the agent remembers ([`memory`]). From these
//! [`plan`] decides what to do, [`status`] what to report, both without I/O; [`execute`] does it.
//!
//! The crate is internal: only what `nodeagent` exports is offered to other programs.

pub mod actor;
pub mod admission;
pub mod allocation;
pub mod autonomy;
pub mod cgroups;
pub mod cloud;
pub mod context;
pub mod deadline;
pub mod dispatcher;
pub mod dns;
pub mod execute;
pub mod farewell;
#[cfg(test)]
mod fixtures;
pub mod hooks;
mod host_ports;
pub mod lease_gate;
pub mod link;
pub mod memory;
pub mod message;
mod mirrors;
pub mod mtu;
pub mod node_facts;
mod object_watches;
pub mod observation;
pub mod plan;
pub mod policy_gate;
pub mod probes;
pub mod pull_policy;
pub mod pushed;
pub mod qos;
pub mod references;
mod resizing;
mod restart_all;
pub mod retry;
pub mod security;
pub mod state_file;
pub mod static_pods;
pub mod status;
pub mod status_patch;
mod swap;
pub mod wireguard;
