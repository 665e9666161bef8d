//! Images as the pods of this node want them: names, pull secrets, pull policy, and what is said about it.

pub mod collector;
pub mod ensure;

pub use crate::registries::{pull_secrets, reference};
