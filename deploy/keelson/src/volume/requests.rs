//! Requests that outlast the restart of an API server.

use std::net::SocketAddr;
use std::time::Duration;

use keelson_cli::{Result, in_time, retry};
use tokio::net::TcpStream;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(500);
const REACH: Duration = Duration::from_secs(3);

/// Repeats a request until it succeeds, for up to [`TIMEOUT`].
pub async fn retried<T>(what: &str, request: impl AsyncFn() -> Result<T, keelson_client::Error>) -> Result<T> {
    retry(TIMEOUT, POLL, async || in_time(what, TIMEOUT, request()).await).await
}

/// Returns true if something accepts connections at the address of a node's agent.
pub async fn is_open(address: Option<SocketAddr>) -> bool {
    let Some(address) = address else { return false };
    matches!(tokio::time::timeout(REACH, TcpStream::connect(address)).await, Ok(Ok(_)))
}
