//! How backups are taken, kept and verified, and how the supervisor has them taken on time.

pub mod archive;
pub mod automatic;
pub mod catalog;
pub mod contents;
pub mod local;
pub mod objects;
mod present;
mod references;
pub mod report;
pub mod retention;
pub mod s3;
pub mod schedule;
mod shelf;
pub mod snapshot;
pub mod take;
pub mod verify;
pub mod volumes;
pub mod workspace;

pub use archive::{Index, Missing};
pub use present::Present;
pub use schedule::Schedule;
pub use shelf::Shelf;
