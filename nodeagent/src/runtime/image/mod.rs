//! Images: pulled from registries or found in containerd's store, unpacked, and understood.

mod access;
mod content;
mod documents;
mod download;
mod failure;
mod pause;
mod platform;
mod pull;
mod pushed;
mod reference;
mod remote;
mod sharing;
mod store;
mod tree;
mod unpack;

#[cfg(test)]
pub use documents::Execution;
pub use pause::BINARY as PAUSE_BINARY;
pub use pushed::{is_local_name as is_pushed_image, local_name as pushed_image_name};
pub use reference::full_name as full_image_name;
pub use store::{Images, Unpacked};
