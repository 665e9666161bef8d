//! The node agent: registers its node, runs the pods that are bound to it on containerd, and reports on both.

mod cri;
pub mod eviction;
mod fencing;
#[cfg(test)]
mod fixtures;
mod guard;
pub mod images;
pub mod kubelet_configuration;
mod log_filter;
pub mod node;
mod options;
mod process;
mod released;
mod run;
pub mod server;
mod shutdown;
pub mod usage;
mod volumes;

pub use nodeagent_host::{network, resources};
pub use nodeagent_images::registries;
pub use nodeagent_pods::{context, policy_gate, probes};
pub use nodeagent_resources::{csi, environment, events, spec, time};
pub use process::process;
pub use released::options::{Options, run};
pub use released::paths::{pods, runtime};
pub use run::Error;
// Its name in earlier releases.
#[doc(hidden)]
pub use server as door;
