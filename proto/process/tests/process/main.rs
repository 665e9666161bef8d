//! Actors and tasks through the crate's public API.

mod supervision;
mod tasks;
