//! The agent's loops for local volumes. [`keelson_volumes`] takes their decisions, and
//! [`nodeagent_volumes`] works on the disk.

#![forbid(unsafe_code)]

pub mod backups;
pub mod copiers;
pub mod directories;
pub mod holds;
pub mod moves;
pub mod overuse;
pub mod retired;
pub mod sharing;
pub mod sized;
pub mod standby;
mod users;
