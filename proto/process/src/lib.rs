//! What every Keelson process is made of.
//!
//! A component is a library with `run(options, process)` and a `main` of a few lines. This crate is
//! the frame around it: the actor system and its arbiters, supervision that survives panics, mutual
//! TLS and identities, health and metrics, logs and traces, configuration files, and an orderly
//! end.

pub mod allocator;
mod backoff;
pub mod choice;
pub mod configuration;
mod delegate;
pub mod descriptors;
mod dial;
mod eager;
mod file_stream;
pub mod health;
pub mod identity;
pub mod liveness;
pub mod local_socket;
pub mod metrics;
mod polling;
mod process;
pub mod recent;
pub mod scraping;
mod shutdown;
mod socket_store;
mod stamps;
pub mod supervision;
mod task;
pub mod telemetry;
pub mod terminal;
mod token_bucket;

pub use backoff::Backoff;
pub use dial::{dial, send_get, send_request};
pub use eager::Eagerness;
pub use file_stream::FileStream;
pub use keelson_formats::{release, version};
pub use keelson_macros::boxed;
pub use polling::next_poll;
pub use process::{Process, main};
pub use shutdown::Shutdown;
pub use socket_store::SocketStore;
pub use stamps::Stamps;
pub use task::{spawn, spawn_blocking, spawn_on, spawn_thread};
pub use telemetry::Options as TelemetryOptions;
pub use token_bucket::TokenBucket;

/// The error of a component's `run`: printed once, with its causes, before the process ends
/// non-zero.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// The version that every Keelson binary reports.
pub const VERSION: &str = version::number!();
