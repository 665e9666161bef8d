//! The HTTP client below `object_store`: timeouts, a limit on responses, and no proxy on the way to
//! the metadata service.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use keelson_terminal::{Error, Result, output};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use reqwest::header::{CONTENT_RANGE, ETAG, HeaderValue};
use reqwest::{Body, Client, Method, StatusCode};

use super::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for one upload, part or download.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
/// The size limit for every response except a download.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// A service that has never responded is tried only for this long, because its address is most
/// likely wrong.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the service has responded to this process, and whether the user has been told that
/// requests are repeated.
static HAS_RESPONDED: AtomicBool = AtomicBool::new(false);
static IS_RETRYING: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Debug)]
pub struct Transport {
    /// With a slash at its end.
    endpoint: String,
    to_s3: Client,
    to_metadata: Client,
    created: Instant,
}

impl Transport {
    pub fn new(
        endpoint: &str,
        ca_files: &[PathBuf],
        ca_copies: &BTreeMap<PathBuf, String>,
    ) -> Result<Self> {
        let builder = || {
            Client::builder()
                .connect_timeout(CONNECT_TIMEOUT)
                .redirect(reqwest::redirect::Policy::none())
        };
        // Plain HTTP also works on a machine without CA certificates.
        let to_s3 = match endpoint.starts_with("https:") {
            true => builder().tls_backend_preconfigured(tls::client_config(ca_files, ca_copies)?),
            false => builder().tls_certs_only([]),
        };
        let failed = |error| Error::tried("make an HTTP client", error);
        Ok(Self {
            endpoint: format!("{endpoint}/"),
            created: Instant::now(),
            to_s3: to_s3.build().map_err(failed)?,
            to_metadata: builder()
                .no_proxy()
                .tls_certs_only([])
                .build()
                .map_err(failed)?,
        })
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url = head.uri.to_string();
        let is_for_s3 = url.starts_with(&self.endpoint);
        let is_download = is_for_s3 && head.method == Method::GET && head.uri.query().is_none();
        let (client, timeout) = match head.method {
            _ if !is_for_s3 => (&self.to_metadata, METADATA_TIMEOUT),
            Method::GET | Method::DELETE if !is_download => (&self.to_s3, REQUEST_TIMEOUT),
            _ => (&self.to_s3, TRANSFER_TIMEOUT),
        };
        let request = client
            .request(head.method, url)
            .headers(head.headers)
            .timeout(timeout)
            .body(Body::wrap(body));
        let mut received = match request.send().await {
            Ok(received) => received,
            Err(error) if is_for_s3 && HAS_RESPONDED.load(Ordering::Relaxed) => {
                announce_retries("does not respond");
                return Err(classified(error));
            }
            Err(error) if self.created.elapsed() < FIRST_CONTACT_TIMEOUT => {
                return Err(classified(error));
            }
            Err(error) => return Err(HttpError::new(HttpErrorKind::Unknown, error)),
        };
        HAS_RESPONDED.fetch_or(is_for_s3, Ordering::Relaxed);
        let status = received.status();
        if (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
            || status == StatusCode::TOO_MANY_REQUESTS
        {
            announce_retries(&format!("responds with {status}"));
        }

        let mut response = HttpResponse::new(Vec::new().into());
        (*response.status_mut(), *response.headers_mut()) =
            (received.status(), received.headers().clone());
        if is_download && received.status().is_success() {
            // rclone sends a range with the status 200. The library checks that it is the range
            // which was asked for.
            if response.headers().contains_key(CONTENT_RANGE) {
                *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            }
            let frames = received
                .bytes_stream()
                .map_ok(http_body::Frame::data)
                .map_err(classified);
            *response.body_mut() = HttpResponseBody::new(http_body_util::StreamBody::new(frames));
            return Ok(response);
        }
        let mut body = Vec::new();
        while let Some(chunk) = received.chunk().await.map_err(classified)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(HttpError::new(
                    HttpErrorKind::Decode,
                    Error::new("the response is larger than 4 MiB"),
                ));
            }
        }
        *response.body_mut() = body.into();
        // The library insists on one after an upload. Backups do not need it, and have always
        // worked with services that send none.
        response
            .headers_mut()
            .entry(ETAG)
            .or_insert(HeaderValue::from_static("\"\""));
        Ok(response)
    }
}

fn announce_retries(cause: &str) {
    if !IS_RETRYING.swap(true, Ordering::Relaxed) {
        let seconds = super::RETRY_TIMEOUT.as_secs();
        output::warn(format_args!(
            "The S3 service {cause}. Each request is repeated for up to {seconds} s ..."
        ));
    }
}

/// The kind decides whether the request is sent again.
fn classified(error: reqwest::Error) -> HttpError {
    let kind = match &error {
        error if error.is_connect() => HttpErrorKind::Connect,
        error if error.is_timeout() => HttpErrorKind::Timeout,
        error if error.is_builder() => HttpErrorKind::Unknown,
        _ => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error)
}
