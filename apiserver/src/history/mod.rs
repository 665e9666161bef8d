//! The history: every revision of every object but for heartbeats, with its time and author, for a week.
//!
//! - Each server keeps all of it in [`files`] of its own. The [`recorder`] fills them behind the watch cache, so no write waits
//!   for it, and the store's last five minutes are its write-ahead log.
//! - What a server has missed, it copies from the others ([`peers`]). What none has is a gap, and is reported as one.
//! - [`changes`], [`deleted`] and [`past`] are what users ask, under the [`rights`] that they have now.

pub(crate) mod changes;
pub(crate) mod deleted;
mod diff;
mod files;
mod flags;
pub(crate) mod forget;
mod keys;
mod names;
pub(crate) mod past;
pub(crate) mod peers;
mod recorder;
mod rights;
mod shared;

pub(crate) use flags::{Config, Flags};
pub(crate) use peers::backfill;
pub(crate) use recorder::{finish, record};
pub(crate) use shared::History;
