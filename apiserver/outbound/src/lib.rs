//! The API server's HTTP client, for webhooks, OIDC providers, extension API servers and proxied
//! requests.
//!
//! Connections are kept and used again. There is one [`Client`] for each way in which a server is
//! identified ([`Access`]).

#![forbid(unsafe_code)]

mod client;
mod configured;
mod connector;
mod destination;
mod error;
mod failure;
mod response;

pub use client::{Access, Body, Client, Clients, body};
pub use configured::ConfiguredWebhook;
pub use connector::{Io, PodDialer};
pub use destination::Destination;
pub use error::Error;
pub use failure::in_words;
pub use response::{MAX_RESPONSE_BYTES, complaint, receive};
