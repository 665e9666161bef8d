//! The Raft store as the supervisor and the commands reach it: over gRPC, and by its members'
//! files.

mod access;
mod aside;
pub mod key;
pub mod membership;
mod pages;
pub mod records;
pub mod room;
mod sealed;
mod snapshot;

pub use access::{Access, Endpoints, Report, is_witness, members, of_servers, refused};
pub use aside::{member_directories, set_aside};
pub use pages::each_pair;
pub use sealed::SealedKey;
pub use snapshot::{
    Restore, download, hash_and_revision, raftstore, restore_alone, snapshot_status,
};
