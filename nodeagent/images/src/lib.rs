//! Images: pulled from registries or found in containerd's store, unpacked, and understood.
//!
//! The crate is internal: only what `nodeagent` exports is offered to other programs.

mod access;
pub mod blobs;
mod documents;
mod download;
mod failure;
mod image;
mod pause;
mod pieces;
mod platform;
mod pull;
mod pushed;
mod reference;
pub mod registries;
mod remote;
mod sharing;
mod sources;
mod store;
mod tree;
mod unpack;

pub use documents::Execution;
pub use image::Image;
pub use pushed::{is_local_name as is_pushed_image, local_name as pushed_image_name};
pub use reference::full_name as full_image_name;
pub use sources::Registries;
pub use store::{Images, Unpacked};
