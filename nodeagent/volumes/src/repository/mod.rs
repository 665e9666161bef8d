//! A volume's restic repository.

mod backend;
mod snapshot;
mod upkeep;

pub use backend::{Backend, failure};
pub use snapshot::{Snapshot, plain_name};
pub use upkeep::{prepare, prune};
