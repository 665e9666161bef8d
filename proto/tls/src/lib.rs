//! TLS configurations from certificates in PEM. Internal: other programs find these types in `keelson_process::identity`.
//!
//! Unlike that crate it needs nothing of Linux, so `kubectl keelson` uses it on every system.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod material;
mod trust;
pub mod verifier;

pub use material::{ClientAuth, Error, TlsMaterial, chain, client_verifier, key, provider, roots};
pub use trust::Trust;
