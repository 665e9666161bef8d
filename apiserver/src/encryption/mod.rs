//! Encryption at rest.

pub(crate) mod flags;
