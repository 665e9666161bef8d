//! How the API server speaks HTTP with servers that it is told of: webhooks, extension API servers, what people reach by a proxy.
//!
//! - [`Destination`]: a Service is served by the cluster's own data, since this process may stand where the addresses of
//!   Services lead nowhere.
//! - A pod is reached at its address: directly, or else through its node's agent ([`pods`]).
//! - Connections are kept and used again. There is one [`Client`] for each way in which a server is known ([`Access`]).

pub mod agents;
mod client;
mod configured;
mod connector;
mod destination;
mod failure;
pub mod own;
mod pods;
pub mod servers;
mod tunnel;
mod webhook;

pub use client::{Access, Body, Client, Reach, body};
pub use configured::ConfiguredWebhook;
pub use destination::Destination;
pub use failure::in_words;
pub use pods::{PodNetwork, is_proxyable};
pub use webhook::{Webhook, complaint};
