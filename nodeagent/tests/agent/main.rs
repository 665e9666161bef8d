//! The agent's runtime and routes against a real containerd and kernel, and its released API.

mod damaged_images;
mod hangs;
mod moved_tags;
mod pinning;
mod private_layers;
mod released;
mod restarts;
mod runtime;
mod support;
mod ways;
