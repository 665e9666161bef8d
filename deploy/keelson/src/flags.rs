//! `--flag` and `--config`, as `join` flattens them into its options.

pub use crate::config::ComponentFlags;
