//! The errors that clients have lately got, for `keelson why`: the gateway's own, and those of
//! backends that point to a mistake in a route.

use std::net::SocketAddr;
use std::sync::Arc;

use keelson_grpc::observation::response::Reason;
use keelson_grpc::observation::{Response, Seen};
use keelson_process::recent::{RETENTION, Recent};
use keelson_routing::meta::Origin;
use keelson_routing::rule::Protocol;

const OF_NAMESPACE: usize = 64;
const OF_ALL: usize = 1024;
const MAX_TEXT_LENGTH: usize = 128;

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Kind {
    pub origin: Option<Arc<Origin>>,
    pub status: u16,
    /// None: the response is the backend's.
    pub error: Option<&'static str>,
    pub reason: Reason,
    pub protocol: Protocol,
}

#[derive(Clone)]
struct Request {
    host: String,
    path: String,
    endpoint: Option<SocketAddr>,
}

/// Recent error responses, grouped by namespace. Besides its kind, a request that matched no rule
/// is told apart by its host, and a request that its backend did not find by the first segment of
/// its path.
pub struct Errors(Recent<String, (Kind, String), Request>);

impl Default for Errors {
    fn default() -> Errors {
        Errors(Recent::new(OF_NAMESPACE, OF_ALL, RETENTION))
    }
}

impl Errors {
    pub fn note(&self, kind: Kind, (host, path): (&str, &str), endpoint: Option<SocketAddr>) {
        let shortened = |text: &str| text[..text.floor_char_boundary(MAX_TEXT_LENGTH)].to_owned();
        let request = Request {
            host: shortened(host),
            path: shortened(path),
            endpoint,
        };
        let scope = match (&kind.origin, kind.status) {
            (None, _) => &request.host,
            (_, 404) => request.path.split('/').nth(1).unwrap_or_default(),
            _ => "",
        };
        let (origin, scope) = (kind.origin.clone(), scope.to_owned());
        self.0.note(
            origin.as_ref().map_or("", |origin| &*origin.key.namespace),
            &(kind, scope),
            request,
        );
    }

    /// Returns the errors of one namespace, or of all if `wanted` is empty, and the errors of
    /// requests that matched no rule.
    pub fn of(&self, wanted: &str, has_succeeded: impl Fn(&Arc<Origin>) -> bool) -> Vec<Response> {
        let entries = self
            .0
            .entries(|namespace| wanted.is_empty() || namespace.is_empty() || namespace == wanted);
        let responses = entries.into_iter().map(|(namespace, (kind, _), entry)| {
            let Kind {
                origin,
                status,
                error,
                reason,
                protocol,
            } = kind;
            let seen = Some(Seen {
                count: entry.count,
                seconds_ago: entry.seconds_ago(),
            });
            let name = if protocol.http2 { "GRPC" } else { "HTTP" };
            Response {
                kind: origin
                    .as_ref()
                    .map_or("", |origin| origin.kind.name())
                    .to_owned(),
                namespace,
                name: origin
                    .as_ref()
                    .map_or("", |origin| &*origin.key.name)
                    .to_owned(),
                status: status.into(),
                error: error.unwrap_or_default().to_owned(),
                reason: reason.into(),
                protocol: format!("{name}{}", if protocol.tls { "S" } else { "" }),
                host: entry.detail.host,
                path: entry.detail.path,
                endpoint: entry
                    .detail
                    .endpoint
                    .map(|endpoint| endpoint.to_string())
                    .unwrap_or_default(),
                has_succeeded: origin.as_ref().is_some_and(&has_succeeded),
                seen,
            }
        });
        responses.collect()
    }
}
