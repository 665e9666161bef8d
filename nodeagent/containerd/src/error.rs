//! The runtime's one error type, cut by what a caller does about each case.

use std::io;

use nodeagent_host::machine::readings::name_lack_of_inodes;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not an image reference: `InvalidImageName`, never retried.
    #[error("couldn't parse image name {reference:?}: {reason}")]
    InvalidImageName { reference: String, reason: String },
    /// The registry says that there is no such image, or refuses us: `ErrImagePull`.
    #[error("failed to pull and unpack image {reference:?}: {reason}")]
    PullImage { reference: String, reason: String },
    /// The registry could not be reached or is broken: `RegistryUnavailable`.
    #[error("failed to pull and unpack image {reference:?}: {reason}")]
    RegistryUnavailable { reference: String, reason: String },
    #[error("image {0:?} is not present")]
    ImageNotPresent(String),
    /// `CreateContainerConfigError`.
    #[error("container has runAsNonRoot and image will run as root")]
    RunAsNonRoot,
    /// `CreateContainerConfigError`.
    #[error("container's runAsUser breaks non-root policy")]
    RunAsUserRoot,
    /// `CreateContainerConfigError`: the image names a user in words, so nobody can tell that it is
    /// not root.
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({0}), cannot verify user is non-root"
    )]
    RunAsNonNumericUser(String),
    /// The container cannot be described to the OCI runtime: `CreateContainerError`.
    #[error("{0}")]
    InvalidSpec(String),
    /// A CNI plugin failed, or there is no network configuration: `FailedCreatePodSandBox`.
    #[error("failed to set up the pod network: {0}")]
    Network(#[from] nodeagent_host::network::Error),
    /// No such container, sandbox or image.
    #[error("{kind} {id} not found")]
    NotFound { kind: &'static str, id: String },
    #[error("container {0} is not running")]
    NotRunning(String),
    /// A command run to completion took longer than its limit; it was killed.
    #[error("command timed out after {0:?}")]
    ExecTimeout(std::time::Duration),
    /// The OCI runtime refused: the text says what (`exec: "nope": executable file not found in
    /// $PATH`).
    #[error("{0}")]
    Oci(String),
    #[error("containerd: {action}: {} ({:?})", status.message(), status.code())]
    Containerd {
        action: &'static str,
        status: Box<tonic::Status>,
    },
    #[error("cannot reach containerd at {endpoint}: {reason}")]
    Unreachable { endpoint: String, reason: String },
    #[error("{action} {path}: {source}")]
    Io {
        action: &'static str,
        path: String,
        source: io::Error,
    },
}

impl Error {
    pub fn is_not_found(&self) -> bool {
        match self {
            Error::NotFound { .. } => true,
            Error::Containerd { status, .. } => status.code() == tonic::Code::NotFound,
            _ => false,
        }
    }

    /// Whether a call got no response, so that it may or may not have taken effect.
    pub fn is_inconclusive(&self) -> bool {
        matches!(self, Error::Containerd { status, .. } if is_inconclusive(status))
    }

    pub fn io(
        action: &'static str,
        path: impl AsRef<std::path::Path>,
    ) -> impl FnOnce(io::Error) -> Error {
        let path = path.as_ref().display().to_string();
        move |source| Error::Io {
            action,
            source: name_lack_of_inodes(source, path.as_ref()),
            path,
        }
    }
}

/// Whether a status tells of a deadline or a broken connection, to containerd or from there to a
/// shim, and not of the request.
pub fn is_inconclusive(status: &tonic::Status) -> bool {
    use tonic::Code::{Cancelled, DeadlineExceeded, Unavailable};
    // Only a status that tonic has made of a transport error has a source.
    matches!(status.code(), Cancelled | DeadlineExceeded | Unavailable)
        || std::error::Error::source(status).is_some()
        || status
            .message()
            .trim_end_matches(": unknown")
            .ends_with("ttrpc: closed")
}

/// An error and its causes in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let part = inner.to_string();
        if !text.contains(&part) {
            text = format!("{text}: {part}");
        }
        cause = inner.source();
    }
    text
}
