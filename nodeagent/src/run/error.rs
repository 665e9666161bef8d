//! Why the agent cannot start, or cannot go on.

use keelson_process::BoxError;
use nodeagent_runtime as runtime;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Options(String),
    #[error("cannot read this machine: {0}")]
    Machine(#[from] std::io::Error),
    #[error(transparent)]
    Client(#[from] keelson_client::Error),
    #[error("the container runtime cannot be used: {0}")]
    Runtime(#[from] runtime::Error),
    #[error("cannot start the agent's listener: {0}")]
    Server(#[from] nodeagent_server::Error),
    #[error("{part} failed: {source}")]
    Part {
        part: &'static str,
        source: BoxError,
    },
}
