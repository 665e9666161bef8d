//! The identities of a process and of its peers: mutual TLS with certificates from the cluster's
//! CA.
//!
//! An identity is a client certificate's common name (the user) and organizations (the groups), as
//! Kubernetes reads them.

mod files;
pub mod incarnation;
mod live;
mod peer;
pub mod revocation;
pub mod signature;

pub use files::TlsFiles;
pub use keelson_tls::{Bundle, verifier, x509};
#[doc(inline)]
pub use keelson_tls::{ClientAuth, Error, TlsMaterial, Trust};
pub use live::server_verifier;
pub use peer::Identity;
