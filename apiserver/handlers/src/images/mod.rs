//! Images that are pushed to the cluster: the handlers below `/keelson/v1/images`, and the loop
//! that keeps two copies of each.
//!
//! An API server keeps no blob and no state of a push, so each request may reach another one.
//! Requests are authorized as verbs on `images.keelson.dev`, in the namespace that the parameter
//! `namespace` names, or else for the whole cluster.

mod agents;
mod catalog;
mod copies;
mod requests;

pub use copies::keep;
pub use requests::{Operation, respond};
