//! The notations that people write and Kubernetes reads: text files, JSON, YAML, kubeconfigs,
//! quantities and durations.
//!
//! Each has its one reader here, so that a file or a flag means the same to every component.
//! Nothing here knows a kind.

#![forbid(unsafe_code)]

pub mod durations;
pub mod family;
pub mod go_regex;
pub mod host;
pub mod json;
pub mod kubeconfig;
pub mod path;
pub mod quantity;
pub mod release;
pub mod span;
pub mod terminal;
pub mod text;
pub mod version;
pub mod yaml;
