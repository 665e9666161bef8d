//! What every controller runs in: its context and caches, its workers and event handlers, and its
//! supervisor.

pub mod context;
pub mod dynamic;
pub mod entry;
pub mod expectations;
pub mod follow;
pub mod handlers;
pub mod informers;
pub mod patching;
pub mod restart;
pub mod telemetry;
pub mod workers;

pub use context::Context;
pub use entry::Entry;
pub use informers::Shared;
pub use workers::{Error, Reconciler};

/// The name in the controllers' user agent, under which the API server records the fields that they
/// write.
pub const FIELD_MANAGER: &str = "kube-controller-manager";
