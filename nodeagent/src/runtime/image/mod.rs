//! Images: pulled from registries or found in containerd's store, unpacked, and understood.

mod access;
mod content;
mod hosts_toml;
mod pause;
mod platform;
mod pull;
mod reference;
mod registry;
mod steady;
mod store;
mod unpack;

#[cfg(test)]
pub use platform::Execution;
pub use store::{Images, Unpacked};
