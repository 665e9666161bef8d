//! What planners read out of objects. Nothing here does I/O.

pub mod definitions;
#[cfg(test)]
pub mod fixtures;
pub mod meta;
pub mod nodes;
pub mod ownership;
pub mod pods;
pub mod slim;
pub mod storage;

pub use slim::Pod;
