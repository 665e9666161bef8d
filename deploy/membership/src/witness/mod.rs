//! The servers' side of witnesses: machines that have a voter of the store and nothing else.
//!
//! A witness has no Node and no access to the API or to the servers' client ports. So the servers
//! keep a [`registry`] of witnesses in the store, and change a witness's [`membership`] for it
//! whenever it calls the listener for certificates.

pub mod membership;
pub mod registry;
