//! The node agent: registers its node, runs the pods that are bound to it on containerd, and
//! reports on both.

mod eviction;
mod fencing;
#[cfg(test)]
mod fixtures;
mod guard;
mod images;
mod kubelet_configuration;
pub mod node;
mod options;
mod process;
mod run;
mod shutdown;

pub use process::process;
