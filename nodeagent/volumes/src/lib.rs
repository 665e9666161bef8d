//! The data of local volumes: how it is walked, backed up, restored, moved and kept in images.
//!
//! The work runs in a copier (see [`keelson_volumes::copier`]), a process that exists for one job.
//! The library `rustic_core` reads and writes restic's format. Files are read and created here,
//! since the library goes by paths, which a pod can redirect, and only warns when a file fails.

pub mod agent;
mod backup;
pub mod copier;
mod create;
mod entry;
mod extents;
pub mod freezer;
pub mod hand_made;
mod image_files;
mod inventory;
pub mod kernel;
mod link;
mod modes;
pub mod moves;
pub mod record;
mod repository;
mod restore;
pub mod retired;
pub mod sized;
pub mod standby;
#[cfg(test)]
mod tests;
pub mod untrusted;
mod walk;
