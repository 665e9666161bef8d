//! The images behind the volumes of the class `sized`, and their snapshots. All functions here
//! block, and any process may call them.
//!
//! Each image is a file in a [`Pool`], with XFS in it or with a pod's raw blocks, and a snapshot is
//! a reflink copy of that file. An image is built in a file without a name, of which a crash leaves
//! nothing. Only such a file is ever formatted.

mod attachment;
mod balloon;
mod images;
mod loop_device;
pub(crate) mod mirror;
mod mtimes;
pub(crate) mod periods;
pub(crate) mod pool;
mod removal;
mod replaced;
pub mod snapshots;
#[cfg(test)]
pub(crate) mod tests;
mod xfs;

pub(crate) use images::GENERATION;
pub use images::{Images, Slot};
pub use mtimes::Mtimes;
pub use pool::{Pool, Reserve, Usage};
pub use removal::{Deletion, Scratch};
pub use xfs::find_mkfs;
