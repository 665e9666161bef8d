//! How another machine becomes a node of the cluster.
//!
//! A token names the cluster's CA, so the machine knows whom it speaks to, and lets it ask once for
//! an identity. It makes its key itself and sends a signing request: no key of a machine travels. A
//! server also gets the keys that the cluster's servers share ([`shared`]).

pub mod line;
pub mod listener;
mod nat;
pub mod pinned;
pub mod protocol;
pub mod reach;
pub mod shared;
pub mod token;
