//! The machine under the node: what it has, where its mounts are, and when it is short of
//! something.

pub mod cpus;
pub mod inotify;
pub mod kernel;
pub mod kubelet_directory;
pub mod pressure;
pub mod readings;
pub mod standard_paths;
pub mod thresholds;
