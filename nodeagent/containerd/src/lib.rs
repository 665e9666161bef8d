//! The node agent's connection to containerd, its content store, and the error type that images and
//! containers share.
//!
//! The crate is internal: only what `nodeagent` exports is offered to other programs.

#![forbid(unsafe_code)]

mod connection;
pub mod content;
pub mod error;
mod kept_shims;

pub use connection::*;
pub use error::Error;
use rand::Rng;

/// Work on files that a pod or an image controls.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    nodeagent_host::untrusted::blocking(work)
        .await
        .map_err(|error| Error::Oci(format!("work was cut off: {error}")))?
}

/// `bytes` of randomness in hexadecimal.
pub fn random_id(bytes: usize) -> String {
    let mut id = vec![0; bytes];
    rand::rng().fill_bytes(&mut id);
    hex::encode(id)
}
