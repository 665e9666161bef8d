//! The blobs of images outside containerd: the node's copies of pushed images, and the way to the
//! blobs of other nodes.

mod pace;
mod peers;
mod store;
#[cfg(test)]
mod tests;

pub use peers::Peers;
pub use store::{Files, Store};

pub use crate::pieces::Pieces;
