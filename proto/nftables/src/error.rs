//! What can go wrong, by the message that the kernel refused.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot talk to nftables: {0}")]
    Socket(#[from] io::Error),
    /// The kernel refused one message of a batch, and so the whole batch.
    #[error("cannot {action}: {source}{}", detail(.explanation))]
    Refused {
        action: String,
        source: io::Error,
        explanation: String,
    },
    /// Somebody else changed nftables since the generation that the batch was made for.
    #[error("another process changed nftables meanwhile")]
    Overtaken,
    /// The tables changed under every attempt to read them.
    #[error("nftables change too quickly to be read")]
    Restless,
}

fn detail(explanation: &str) -> String {
    if explanation.is_empty() {
        String::new()
    } else {
        format!(" ({explanation})")
    }
}

impl Error {
    /// Whether the kernel refused with this number (`libc::ENOENT` and the like).
    pub fn is(&self, number: i32) -> bool {
        match self {
            Error::Socket(source) | Error::Refused { source, .. } => {
                source.raw_os_error() == Some(number)
            }
            Error::Overtaken | Error::Restless => false,
        }
    }
}

/// For those to whom it is one failure of the system among others.
impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        match error {
            Error::Socket(error) => error,
            other => io::Error::other(other),
        }
    }
}
