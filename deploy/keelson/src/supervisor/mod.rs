//! The supervisor of a cluster's processes on this machine: starts them, starts them again when they end, and finds
//! them again when it was itself killed.
//!
//! A process outlives its supervisor. Each one leaves a record (pid and the kernel's start time for it, so that a reused
//! pid is not mistaken for it), and a new supervisor takes up what still runs. Ends are seen through pidfds, which work
//! for children and for adopted processes alike.
//!
//! Keelson supervises its processes itself, so that it needs no systemd.

mod child;
mod daemon;
mod launch;
mod record;

pub use child::Child;
pub use daemon::{end_gateways, end_if_outdated, end_process, run, stop, stop_agents, stop_processes};
pub use launch::{IN_UNIT, boot, end, is_outdated, is_running, start};
pub use record::Record;

/// Of its own record and log.
pub const NAME: &str = "supervisor";
