//! Why an extender gave no usable response. The texts are upstream's.

use keelson_process::BoxError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The pod, or a victim, cannot be read from the API server.
    #[error(transparent)]
    Api(#[from] keelson_client::Error),
    #[error("Post {url:?}: {cause}")]
    Post { url: String, cause: BoxError },
    #[error("failed {verb} with extender at URL {url}, code {code}")]
    Status {
        verb: String,
        url: String,
        code: u16,
    },
    /// The response has this in its field `Error`.
    #[error("{0}")]
    Reported(String),
    #[error(
        "extender: {extender} claims to preempt pod (UID: {uid}) on node: {node}, but the pod is not found on that node"
    )]
    UnknownVictim {
        extender: String,
        uid: String,
        node: String,
    },
    #[error("expected at least one victim pod on node {node:?}")]
    NoVictims { node: String },
}
