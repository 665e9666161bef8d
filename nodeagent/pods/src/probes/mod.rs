//! Liveness, readiness and startup probes. A task runs each, counts against its thresholds, and
//! reports to the pod's actor.

mod check;
mod exec;
mod execution;
mod grpc;
pub mod http;
mod redirect;
pub mod tally;
mod tcp;
pub mod thresholds;
pub mod worker;

pub use check::port;
pub use worker::{Kind, Report};
