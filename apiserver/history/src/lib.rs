//! The history: every revision of every object but for heartbeats, with its time and author, for a
//! week.
//!
//! - Each server keeps all of it in [`files`] of its own. The [`recorder`] fills them behind the
//!   watch cache, so no write waits for it, and the store's last five minutes are its write-ahead
//!   log.
//! - What a server has missed, it copies from the others ([`peers`]). What none has is a gap, and
//!   is reported as one.
//! - [`changes`], [`deleted`] and [`past`] are what users ask, under the [`rights`] that they have
//!   now. Earlier values of Secrets also need the right at that time ([`tenure`]).

#![forbid(unsafe_code)]

pub mod changes;
mod copies;
mod definitions;
pub mod deleted;
mod dependents;
mod diff;
mod files;
mod flags;
pub mod forget;
mod keys;
mod names;
pub mod past;
pub mod peers;
mod recorder;
mod rights;
mod shared;
mod stored;
mod tenure;
mod writer;

pub use flags::{Config, Flags};
pub use peers::backfill;
pub use recorder::{finish, record};
pub use shared::History;
