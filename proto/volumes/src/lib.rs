//! The state of a local volume, and all decisions about it as pure functions.
//!
//! [`Volume`] is what a PersistentVolume says, and [`State::allows`] is the table of what may
//! begin. [`image`], [`moves`], [`sharing`] and [`standby`] have the stored forms and their
//! protocols. [`mover`] and [`failover`] decide for the controllers, and [`primary`] and
//! [`replica`] for the agents. [`retired`] has the rule by which copies are freed, [`lineage`]
//! orders them, and [`comparison`] keeps pods from an older one. docs/internals/volumes.md is the
//! overview.

#![forbid(unsafe_code)]

pub mod backups;
pub mod comparison;
pub mod copier;
pub mod failover;
mod health;
pub mod image;
pub mod lineage;
pub mod mount_options;
pub mod mover;
pub mod moves;
pub mod outdated;
pub mod primary;
mod reader;
pub mod replica;
pub mod restored;
pub mod retired;
pub mod sharing;
pub mod standby;
pub mod storage;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod volume;

pub use reader::annotation;
pub use summary::Summary;
pub use table::{Activity, Phase, State};
pub use volume::{Volume, common_pair, next_generation};
