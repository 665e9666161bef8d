//! Backups: how they are taken, scheduled, kept, verified and restored.
//!
//! [`command`] is `keelson backup`, [`restore`] is `keelson restore`, and [`automatic`] is the loop
//! that the supervisor runs.

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod archive;
pub mod automatic;
pub mod catalog;
pub mod claims;
pub mod command;
pub mod contents;
pub mod local;
pub mod objects;
mod passphrase;
mod present;
mod references;
pub mod report;
pub mod restore;
pub mod retention;
pub mod s3;
pub mod schedule;
mod server_key;
mod servers;
mod shelf;
pub mod snapshot;
mod source;
pub mod take;
pub mod trial;
pub mod verify;
pub mod volumes;
pub mod workspace;

pub use archive::{Index, Missing};
pub use present::Present;
pub use schedule::Schedule;
pub use shelf::Shelf;
