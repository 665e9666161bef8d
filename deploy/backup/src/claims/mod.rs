//! Records on each volume what was last seen of its backups, from which
//! [`keelson_volumes::backups`] derives its claim's state.
//!
//! A backup is none the worse if this fails, so the functions that record only warn.

mod cluster;
mod destination;
mod disks;
mod look;
mod notes;
mod states;
mod table;

pub use look::look_again;
pub use notes::{note_bad_file, note_failed_run, note_saved, note_verified};
pub use states::states;
pub use table::table;
