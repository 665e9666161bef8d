//! The notations that people write and Kubernetes reads: text files, JSON, YAML, quantities and durations.
//!
//! Each has its one reader here, so that a file or a flag means the same to every component. Nothing here knows a kind.

pub mod durations;
pub mod host;
pub mod json;
pub mod path;
pub mod quantity;
pub mod text;
pub mod yaml;
