//! A request's head and a response, as the handlers of the REST listener have them.

use std::net::SocketAddr;
use std::sync::Arc;

use apiserver_auth::authentication::x509::ClientCertificate;
pub(crate) use apiserver_cluster::response::*;
use http::header::{self, AsHeaderName};
use http::{HeaderMap, Method, Uri, Version};

use super::heads::{Permit, UnderWay};

/// The other end of a connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub address: Option<SocketAddr>,
    pub certificate: Option<Arc<ClientCertificate>>,
}

pub(crate) struct Head {
    pub method: Method,
    pub uri: Uri,
    pub version: Version,
    pub headers: HeaderMap,
    pub client: Client,
    /// Whoever reads the body after the response has begun keeps a clone.
    pub under_way: Option<UnderWay>,
    /// If the head is large.
    pub permit: Option<Permit>,
}

impl Head {
    pub fn path(&self) -> &str {
        self.uri.path()
    }

    pub fn query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }

    /// Empty if there is no such header, or it is not ASCII.
    pub fn text(&self, name: impl AsHeaderName) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    pub fn content_length(&self) -> Option<usize> {
        self.text(header::CONTENT_LENGTH).parse().ok()
    }

    pub fn wants_upgrade(&self, protocol: &str) -> bool {
        self.text(header::UPGRADE)
            .split(',')
            .any(|name| name.trim().eq_ignore_ascii_case(protocol))
    }

    pub fn wants_websocket(&self) -> bool {
        self.wants_upgrade("websocket")
    }
}
