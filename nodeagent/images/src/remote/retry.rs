//! Sends a request again when the registry is busy or restarts, or the connection breaks.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use http::header::RETRY_AFTER;
use keelson_process::Backoff;
use reqwest::{RequestBuilder, Response};

/// As containerd.
pub const ATTEMPTS: u32 = 5;
/// A registry that asks for more than its limit is left to the pod's back-off.
pub const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// The last response, whatever its status.
pub async fn send(request: RequestBuilder, attempts: u32) -> reqwest::Result<Response> {
    for attempt in 1..attempts {
        let Some(copy) = request.try_clone() else {
            break;
        };
        let result = copy.send().await;
        let asked = match &result {
            Ok(response) if matches!(response.status().as_u16(), 408 | 429 | 500 | 502..=504) => {
                retry_after(response)
            }
            Err(error) if error.is_request() && !error.is_connect() && !error.is_timeout() => None,
            Err(error) if is_refused(error) => None,
            _ => return result,
        };
        let wait = asked.unwrap_or(BACKOFF.after(attempt));
        if wait > BACKOFF.limit {
            return result;
        }
        drop(result);
        tokio::time::sleep(wait).await;
    }
    request.send().await
}

fn is_refused(error: &reqwest::Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.any(|cause| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
    })
}

fn retry_after(response: &Response) -> Option<Duration> {
    response
        .headers()
        .get(RETRY_AFTER)?
        .to_str()
        .ok()?
        .parse()
        .ok()
        .map(Duration::from_secs)
}
