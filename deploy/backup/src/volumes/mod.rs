//! The volumes in a backup. Each has a restic repository beside the backup's file, which holds a
//! [`Record`] of its snapshot.
//!
//! Nodes read and write the volumes, in [copiers](keelson_volumes::copier). Only this side touches
//! the directory or the bucket.

mod choice;
mod contents;
pub mod copier;
mod expiry;
pub mod pushed;
mod read_back;
mod record;
mod repository;
mod series;
mod take;

pub use contents::Contents;
pub use expiry::expire;
pub use read_back::read_back;
pub use record::Record;
pub use repository::{Repository, Rights};
pub use series::{Series, secret_file, server_secret};
pub use take::{Settings, count_left_out, take};
