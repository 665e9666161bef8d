//! What of the `keelson` command works from a kubeconfig, on any system: `why`, `plan`, `trace`, the history and the web page.
//!
//! The errors and the output of all of `keelson` are here too. Whatever differs between systems is in [`platform`].

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod command;
mod error;
pub mod explain;
pub mod help;
pub mod history;
pub mod images;
mod loopback;
pub mod manifests;
pub mod output;
mod platform;
mod progress;
pub mod prompt;
pub mod remote;
pub mod trace;
pub mod ui;
pub mod volumes;

pub use error::{Error, Result, in_time, retry};
pub use output::Format;
pub use progress::Progress;
