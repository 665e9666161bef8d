//! The agent's runtime and routes against a real containerd and kernel.

mod damaged_images;
mod hangs;
mod moved_tags;
mod pinning;
mod private_layers;
mod restarts;
mod runtime;
mod support;
mod ways;
