//! What a pod's spec asks of its node beside containers: volumes, devices, CPUs and environment
//! variables, and the plugins that provide them.
//!
//! The crate is internal: only what `nodeagent` exports is offered to other programs.

#![forbid(unsafe_code)]

pub mod cpus;
pub mod csi;
pub mod devices;
pub mod environment;
pub mod events;
pub mod huge_pages;
pub mod plugins;
pub mod spec;
pub mod time;
pub mod volumes;
