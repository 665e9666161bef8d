//! The key that encrypts Secrets at rest, and the key that signs service account tokens.
//!
//! Both are in one [`keyring`], from which each server writes its API server's files ([`local`]).
//! Servers agree on it through a sealed key of the store ([`agreed`]), because each must be able to
//! read a key before any writes with it.

mod agreed;
mod keyring;
mod local;

pub use agreed::{Agreed, follow};
pub use keyring::{Encryption, EncryptionKey, Keyring, SECRETS, Signing, SigningKey, prefix_of};
pub use local::{KEYRING, ensure, install, load, sealing_secret, users_configuration, verify};
