//! The cluster's processes on this machine: how they are started, ended, and found again.
//!
//! A process outlives its supervisor. Each one leaves a record (pid and the kernel's start time for
//! it, so that a reused pid is not mistaken for it), and a new supervisor takes up what still runs.
//! Ends are seen through pidfds, which work for children and for adopted processes alike.

pub mod arguments;
mod child;
mod ending;
pub mod health;
mod record;
pub mod supervisor;
pub mod unit;

pub use child::{Child, End};
pub use ending::{GRACE, end_if_outdated, end_of_kind, end_process, kill_process};
pub use record::{Presence, Record, start_time};
