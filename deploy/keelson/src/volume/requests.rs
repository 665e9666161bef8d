//! Requests that outlast the restart of an API server.

use std::time::Duration;

use keelson_cli::{Result, in_time, retry};

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(500);

/// Repeats a request until it succeeds, for up to [`TIMEOUT`].
pub async fn retried<T>(what: &str, request: impl AsyncFn() -> Result<T, keelson_client::Error>) -> Result<T> {
    retry(TIMEOUT, POLL, async || in_time(what, TIMEOUT, request()).await).await
}
