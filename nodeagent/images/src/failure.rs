//! Why a pull has failed, and the error that its pod shows.

use nodeagent_containerd::Error;

use super::remote::{self, RegistryError};

/// The cause of a failed pull: the registry, the holders of a pushed image, or this node.
pub enum Failure {
    Registry(remote::Failure),
    Holders(String),
    /// The image could not be parsed, stored or unpacked on this node.
    Node(Error),
}

impl Failure {
    pub fn into_error(self, name: &str) -> Error {
        let reference = name.to_owned();
        match self {
            Failure::Registry(failure) => pull_error(reference, failure),
            Failure::Holders(reason) => Error::PullImage { reference, reason },
            Failure::Node(error) => Error::PullImage {
                reference,
                reason: error.to_string(),
            },
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure::Node(error)
    }
}

impl From<remote::Failure> for Failure {
    fn from(failure: remote::Failure) -> Self {
        Failure::Registry(failure)
    }
}

/// Converts a registry failure into a pull error, worded as in upstream's runtimes, because people
/// search events for those texts.
fn pull_error(name: String, remote::Failure { error, notes }: remote::Failure) -> Error {
    let subject = if matches!(error, RegistryError::NotFound) {
        format!("{name}: ")
    } else {
        String::new()
    };
    let notes = if notes.is_empty() {
        String::new()
    } else {
        format!(" ({})", notes.join("; "))
    };
    let reason = format!("failed to resolve reference {name:?}: {subject}{error}{notes}");
    match error {
        RegistryError::Unavailable(_) => Error::RegistryUnavailable {
            reason,
            reference: name,
        },
        _ => Error::PullImage {
            reason,
            reference: name,
        },
    }
}
