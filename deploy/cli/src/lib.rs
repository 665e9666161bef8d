//! What of the `keelson` command works from a kubeconfig, on any system: `why`, `plan`, `trace`,
//! the history and the web page.

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod command;
pub mod explain;
pub mod help;
pub mod history;
pub mod images;
mod loopback;
pub mod trace;
pub mod ui;
pub mod volumes;
