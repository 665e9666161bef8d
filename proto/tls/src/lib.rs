//! TLS configurations from certificates in PEM.
//!
//! Unlike that crate it needs nothing of Linux, so `kubectl keelson` uses it on every system.

#![forbid(unsafe_code)]

mod bundle;
mod material;
mod pem;
mod trust;
pub mod verifier;
pub mod x509;

pub use bundle::Bundle;
pub use material::{ClientAuth, TlsMaterial, client_verifier};
pub use pem::{Error, chain, client, key, provider, server};
pub use trust::Trust;
