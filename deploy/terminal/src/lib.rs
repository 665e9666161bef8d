//! How `keelson` talks to the person at the terminal: its [`Error`], its [`output`], prompts and
//! progress.
//!
//! It is built for macOS and Windows too. Whatever differs between systems is in [`platform`].

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod error;
pub mod output;
pub mod platform;
mod progress;
pub mod prompt;

pub use error::{Error, Result, in_time, retry};
pub use progress::Progress;
