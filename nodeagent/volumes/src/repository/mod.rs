//! A volume's restic repository.

mod backend;
mod snapshot;
mod survey;
mod upkeep;

pub use backend::{Backend, failure};
pub use snapshot::{Snapshot, ZEROS, describe_damage, is_damage, plain_name};
pub use survey::{size_on_disk, survey};
pub use upkeep::{CHUNK_BYTES, prepare, prune};
