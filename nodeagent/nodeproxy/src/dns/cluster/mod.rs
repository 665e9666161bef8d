//! The cluster's own names.

pub mod alias;
pub mod facts;
pub mod index;
pub mod meaning;
#[cfg(test)]
mod tests;
pub mod zone;

/// Seconds for which a response may be kept.
const TTL: u32 = 5;
