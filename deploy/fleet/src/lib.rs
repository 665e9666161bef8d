//! Runs many machines as one: it rolls out upgrades and settings to one machine after another, and
//! responds to queries about them.
//!
//! A command writes a rollout into the store's [`record`], and then only shows its progress. Every
//! server runs a [`coordinator`], which asks machines for reports, lets the pure [`plan`] decide,
//! and writes the decision by compare-and-swap. So no server is special, and each can be upgraded
//! or lose its power. A machine carries out its order as a [`job`] of its own, and undoes a failed
//! change without anybody's help, because the change may have broken the store or the network.
//!
//! The supervisor runs this code as `keelson fleet`.

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod baseline;
pub mod coordinator;
pub mod defaults;
mod installation;
pub mod job;
pub mod machines;
pub mod overview;
pub mod package;
pub mod plan;
mod probation;
pub mod protocol;
pub mod query;
mod readiness;
pub mod record;
pub mod respond;
pub mod tunnel;
