//! The node agent: registers its node, runs the pods that are bound to it on containerd, and reports on both.

mod backups;
mod copiers;
mod cri;
pub mod eviction;
mod fencing;
#[cfg(test)]
mod fixtures;
mod guard;
pub mod images;
pub mod kubelet_configuration;
mod local_volumes;
mod log_filter;
mod moves;
pub mod node;
mod options;
mod overuse;
mod process;
mod released;
mod retired;
mod run;
pub mod server;
mod sharing;
mod shutdown;
mod sized;
mod standby;
pub mod usage;
mod volume_users;

pub use nodeagent_host::{network, resources};
pub use nodeagent_images::registries;
pub use nodeagent_pods::{context, policy_gate, probes};
pub use nodeagent_resources::{csi, environment, events, spec, time};
pub use process::process;
pub use released::options::{Options, run};
pub use released::paths::{pods, runtime, volumes};
pub use run::Error;
// Its name in earlier releases.
#[doc(hidden)]
pub use server as door;
