//! The HTTP request of a handler that takes over its connection: logs, exec, attach, port-forward,
//! proxies and WebSockets.

use std::net::SocketAddr;

use bytes::Bytes;
use futures::stream::LocalBoxStream;
use http::header::{self, AsHeaderName};
use http::{HeaderMap, Method, Uri, Version};
use keelson_process::BoxError;

/// The request's body. After a response with the status 101, it goes on with what the client sends.
pub type Payload = LocalBoxStream<'static, Result<Bytes, BoxError>>;

pub struct HttpRequest {
    pub method: Method,
    pub uri: Uri,
    pub version: Version,
    pub headers: HeaderMap,
    pub client: Option<SocketAddr>,
    /// The headers do not always show this: HTTP/2 announces no body.
    pub has_body: bool,
}

impl HttpRequest {
    pub fn query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }

    /// Returns the host and port that the client has asked for.
    pub fn host(&self) -> &str {
        let named = self
            .headers
            .get(header::HOST)
            .and_then(|value| value.to_str().ok());
        named
            .or_else(|| Some(self.uri.authority()?.as_str()))
            .unwrap_or("localhost")
    }

    /// Returns the items of a header that holds a comma-separated list.
    pub fn items(&self, name: impl AsHeaderName) -> Vec<&str> {
        let values = self
            .headers
            .get_all(name)
            .into_iter()
            .filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .map(str::trim)
            .collect()
    }
}
