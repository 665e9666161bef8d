//! Requests that another server serves: of Services, pods and nodes by their `proxy` subresource,
//! and of groups that extension API servers serve.
//!
//! Bodies pass in both directions as they come, watches and WebSockets too.

mod body;
mod forward;
mod headers;
mod links;
mod subresource;

pub use forward::{Target, forward};
pub use subresource::{OfNode, OfPod, OfService};
