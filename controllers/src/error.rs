//! What keeps the process from running.

use std::path::PathBuf;

/// Why the controllers cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use kubeconfig {path}: {source}")]
    Kubeconfig {
        path: PathBuf,
        source: keelson_client::Error,
    },
    #[error("cannot read root CA file {path}: {source}")]
    RootCa {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("--controllers names {name:?}, which is none; there are {known}")]
    UnknownController { name: String, known: String },
    #[error("cannot cut up the cluster CIDR: {0}")]
    ClusterCidr(#[source] keelson_process::BoxError),
    #[error("cannot serve health: {0}")]
    Health(String),
    #[error(
        "the lease was lost: another process leads now, or the API server could not be reached in time"
    )]
    LeaseLost,
}
