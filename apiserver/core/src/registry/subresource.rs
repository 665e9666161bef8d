//! Subresources as data: status and scale are generic, the rest name a handler.
//!
//! Handlers live in the crate `handlers`. By the time that one is called the request is authenticated,
//! authorized and counted against the limits; a body is decoded and its schema checked.

use std::sync::Arc;

use async_trait::async_trait;
use keelson_objects::{field::FieldError, status::StatusError};
use serde_json::Value;

use super::{Context, Text, Verb};
use crate::{
    cluster::Cluster,
    connection::{HttpRequest, Payload},
    request::{Reply, Request},
    response::Response,
};

#[derive(Clone)]
pub struct Subresource {
    /// `status`, `scale`, `binding`, `token`, `log`, ...
    pub name: &'static str,
    /// The kind of its body, for discovery and decoding: ("", "v1", "Binding"). None: the kind of the main resource.
    pub kind: Option<(&'static str, &'static str, &'static str)>,
    pub verbs: &'static [Verb],
    pub action: Action,
}

#[derive(Clone)]
pub enum Action {
    /// The generic status endpoint.
    Status,
    /// The generic scale endpoint (autoscaling/v1 Scale).
    Scale(ScaleFields),
    /// An update of the main object under other rules (ephemeralcontainers, resize, namespaces/finalize, approval).
    Variant(Arc<dyn Variant>),
    /// One object in, one out (binding, eviction, token).
    Exchange(Arc<dyn Exchange>),
    /// Takes over the connection or streams its response (log, exec, attach, portforward, proxy). REST listener only.
    Connect(Arc<dyn Connect>),
}

/// Where a kind keeps what Scale shows: paths such as `spec.replicas`.
#[derive(Debug, Clone)]
pub struct ScaleFields {
    pub spec_replicas: Text,
    pub status_replicas: Text,
    /// A LabelSelector object, for ReplicationController a plain map, and for custom kinds its text. May be empty.
    pub selector: Text,
}

/// Rules for updating the main object through a subresource; GET, PUT and PATCH follow from them.
pub trait Variant: Send + Sync + 'static {
    /// Makes `object` what may be stored: keep from `old` what this endpoint may not change.
    fn prepare(&self, context: &Context<'_>, object: &mut Value, old: &Value);

    fn validate(&self, context: &Context<'_>, object: &Value, old: &Value) -> Vec<FieldError>;
}

#[async_trait]
pub trait Exchange: Send + Sync + 'static {
    /// `body` is the decoded object (POST) or null (GET, also of a list). Use `Cluster::modify` for an optimistic update of the main object.
    async fn exchange(&self, cluster: &Cluster, request: &Request, body: Value) -> Result<Reply, StatusError>;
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

impl Subresource {
    pub fn status() -> Subresource {
        Subresource { name: "status", kind: None, verbs: Verb::GET_PATCH_UPDATE, action: Action::Status }
    }

    pub fn scale(fields: ScaleFields) -> Subresource {
        let action = Action::Scale(fields);
        Subresource { name: "scale", kind: Some(("autoscaling", "v1", "Scale")), verbs: Verb::GET_PATCH_UPDATE, action }
    }

    pub fn variant(name: &'static str, verbs: &'static [Verb], variant: impl Variant) -> Subresource {
        Subresource { name, kind: None, verbs, action: Action::Variant(Arc::new(variant)) }
    }

    pub fn exchange(
        name: &'static str,
        kind: (&'static str, &'static str, &'static str),
        verbs: &'static [Verb],
        exchange: impl Exchange,
    ) -> Subresource {
        Subresource { name, kind: Some(kind), verbs, action: Action::Exchange(Arc::new(exchange)) }
    }

    /// `kind` is what discovery shows: ("", "v1", "PodExecOptions").
    pub fn connect(
        name: &'static str,
        kind: Option<(&'static str, &'static str, &'static str)>,
        verbs: &'static [Verb],
        connect: impl Connect,
    ) -> Subresource {
        Subresource { name, kind, verbs, action: Action::Connect(Arc::new(connect)) }
    }
}
