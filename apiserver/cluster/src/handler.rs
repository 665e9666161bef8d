//! The handlers of requests that are more than a read or a write of a stored object.
//!
//! By the time that one is called, the request is authenticated, authorized and counted against the
//! limits. Its body is decoded, and checked against the schema.

use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::Cluster;
use crate::connection::{HttpRequest, Payload};
use crate::request::{Reply, Request};
use crate::response::Response;

#[async_trait]
pub trait Exchange: Send + Sync + 'static {
    /// `body` is the decoded object (POST) or null (GET, also of a list). Use `Cluster::modify` for
    /// an optimistic update of the main object.
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        body: Value,
    ) -> Result<Reply, StatusError>;
}

#[async_trait(?Send)]
pub trait Connect: 'static + Send + Sync {
    /// Responds to the HTTP request itself. An `Err` becomes a Status body.
    ///
    /// After a response with the status 101, `payload` is what the client
    /// sends, and the response's body goes to the client as it is.
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError>;
}

/// A handler with the group and the path that it serves, such as `pods/log`.
pub type Route<Handler> = (&'static str, &'static str, Box<Handler>);

/// The handlers of all virtual kinds, and of all subresources that have one.
pub struct Handlers {
    pub exchanges: Vec<Route<dyn Exchange>>,
    pub connections: Vec<Route<dyn Connect>>,
}

impl Handlers {
    pub fn exchange(&self, kind: &Kind, subresource: &str) -> Option<&dyn Exchange> {
        find(&self.exchanges, kind, subresource)
    }

    pub fn connect(&self, kind: &Kind, subresource: &str) -> Option<&dyn Connect> {
        find(&self.connections, kind, subresource)
    }
}

fn find<'a, Handler: ?Sized>(
    routes: &'a [Route<Handler>],
    kind: &Kind,
    subresource: &str,
) -> Option<&'a Handler> {
    let (.., handler) = routes.iter().find(|(group, path, _)| {
        kind.group == *group
            && path.split_once('/').unwrap_or((path, "")) == (&kind.resource, subresource)
    })?;
    Some(handler)
}
