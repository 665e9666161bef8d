//! HTTPS for the ACME client and for DNS providers. The ACME library shows neither the status nor
//! the `Retry-After` of an error, so both are read here.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use keelson_process::BoxError;
use parking_lot::Mutex;

use super::time::{self, DAY, Time};

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The longest of Let's Encrypt's limits is a week.
pub const MAX_RETRY_AFTER: Time = 8 * DAY;

/// A response that is not the one that was hoped for.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct Rejection {
    pub status: StatusCode,
    /// The type of the ACME problem (RFC 8555, 6.7), if the response has one.
    pub problem: Option<String>,
    pub why: String,
    pub retry_after: Option<Time>,
}

#[derive(Clone)]
pub struct Http {
    pub client: reqwest::Client,
    retry_after: Arc<Mutex<Option<Time>>>,
}

impl Http {
    /// `ca` is PEM, and is trusted beside the machine's own.
    pub fn new(ca: Option<&str>) -> Result<Http, BoxError> {
        let ca = ca.filter(|ca| !ca.trim().is_empty());
        let named = ca
            .map(|ca| keelson_tls::chain(ca.as_bytes()))
            .transpose()?
            .unwrap_or_default();
        let trusted = keelson_tls::Bundle::new(
            rustls_native_certs::load_native_certs()
                .certs
                .into_iter()
                .chain(named),
        );
        if trusted.certificates().is_empty() {
            return Err(
                "this machine has no CA certificates: install the package ca-certificates".into(),
            );
        }
        let tls = trusted.client_config().with_no_client_auth();
        let builder = reqwest::Client::builder()
            .https_only(true)
            .timeout(TIMEOUT)
            .tls_backend_preconfigured(tls);
        let client = builder
            .user_agent(concat!("keelson/", keelson_process::version::number!()))
            .build()?;
        Ok(Http {
            client,
            retry_after: Arc::default(),
        })
    }

    /// Returns the time that the last response's `Retry-After` header names.
    pub fn retry_after(&self) -> Option<Time> {
        *self.retry_after.lock()
    }

    pub async fn send(&self, request: reqwest::Request) -> Result<Response<Bytes>, BoxError> {
        *self.retry_after.lock() = None;
        let (mut parts, body) =
            Response::<reqwest::Body>::from(self.client.execute(request).await?).into_parts();
        // The library would panic over a number that is too large for a time.
        let header = parts.headers.remove(RETRY_AFTER);
        *self.retry_after.lock() =
            header.and_then(|value| retry_after(value.to_str().ok()?, time::now()));
        Ok(Response::from_parts(
            parts,
            Limited::new(body, MAX_RESPONSE_BYTES)
                .collect()
                .await?
                .to_bytes(),
        ))
    }

    /// Any error but 400 Bad Request, after which the library tries another nonce, becomes a
    /// [`Rejection`].
    pub async fn send_to_acme(
        &self,
        request: reqwest::Request,
    ) -> Result<Response<Bytes>, BoxError> {
        let response = self.send(request).await?;
        let status = response.status();
        if status <= StatusCode::BAD_REQUEST {
            return Ok(response);
        }
        let problem = serde_json::from_slice::<Problem>(response.body())
            .ok()
            .filter(|it| it.r#type.is_some());
        let why = problem.as_ref().map_or_else(
            || format!("the ACME server responded with {status}"),
            |it| it.to_string(),
        );
        Err(Rejection {
            status,
            problem: problem.and_then(|it| it.r#type),
            why,
            retry_after: self.retry_after(),
        }
        .into())
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let (this, request) = (
            self.clone(),
            reqwest::Request::try_from(request.map(reqwest::Body::wrap)),
        );
        Box::pin(async move {
            let response = async { this.send_to_acme(request?).await }.await;
            Ok(response
                .map_err(instant_acme::Error::Other)?
                .map(Full::new)
                .into())
        })
    }
}

/// Seconds or a date (RFC 9110, 10.2.3).
fn retry_after(value: &str, now: Time) -> Option<Time> {
    let value = value.trim();
    let seconds = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        // `now` is rounded down.
        value.parse().unwrap_or(Time::MAX).saturating_add(1)
    } else {
        jiff::fmt::rfc2822::DateTimeParser::new()
            .parse_timestamp(value)
            .ok()?
            .as_second()
            - now
    };
    Some(now + seconds.clamp(0, MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_has_a_limit() {
        let now = 784_111_000;
        for (value, seconds) in [
            ("120", Some(121)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(777)),
            ("Sat, 05 Nov 1994 08:49:37 GMT", Some(0)),
            ("99999999999999999999999", Some(MAX_RETRY_AFTER)),
            ("-5", None),
            ("", None),
        ] {
            assert_eq!(
                retry_after(value, now).map(|time| time - now),
                seconds,
                "{value}"
            );
        }
    }
}
