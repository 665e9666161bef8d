//! What the scheduler knows of the cluster: nodes with what is taken of them, and pods reduced to
//! what decides.
//!
//! The state changes in small steps as nodes and pods change; a pod that was just given a node is
//! *assumed* there until the cache shows it bound, so that the next decision counts it.

mod affinity;
mod budget;
mod census;
mod change;
mod devices;
mod drivers;
mod labels;
mod node;
mod object;
mod pod;
mod pools;
mod resources;
mod room;
mod state;
mod storage;
mod tally;
mod topology;

pub use affinity::{AffinityTerm, WeightedTerm};
pub use budget::Budget;
pub use change::PodChange;
pub(crate) use devices::{Devices, Usage, Write, allocation_of, amount};
pub use node::NodeInfo;
pub use object::{Container, Pod, PodSpec};
pub(crate) use pod::Began;
pub use pod::{HostPort, PodInfo, SpreadConstraint};
pub(crate) use pools::{Pool, PoolState, Slice};
pub use resources::Resources;
pub(crate) use room::image_bytes;
pub use state::{ClusterState, NodeChange};
pub use storage::Storage;
pub use tally::{Subject, Tally};
pub use topology::{Counts, Domain, Topology};
