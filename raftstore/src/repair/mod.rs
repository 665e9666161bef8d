//! A member has all its data, or gets it from the others, or does not start.
//!
//! | What is wrong | What is done | What it takes |
//! |---|---|---|
//! | The state is damaged, and the log is intact | The state is [copied](copy) from another member, or built from a log that was never purged | One other member |
//! | The log is damaged, or the directory is empty or an old copy | The member is [replaced](replacement) by one with a new ID | A quorum of the others |
//! | Its keys [differ](comparison) from those of a quorum | The same | The same |
//!
//! A member that has lost its log has lost its vote, and must never take part under its old ID
//! again. Damaged data is removed only when its replacement is verified.
//!
//! A member that has lost its log gets a new ID, because under the old one it could vote twice.

mod comparison;
mod copy;
mod data;
mod opening;
mod record;
mod replacement;
mod service;

pub use comparison::compare_regularly;
pub use opening::{Opened, Opening};
pub use record::RecordFile;
pub use replacement::finish;
pub use service::RepairService;
