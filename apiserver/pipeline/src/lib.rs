//! The one request pipeline: decode, admit, default, validate, store, respond. It is the same for
//! REST and gRPC.
//!
//! The listeners authenticate and authorize a request before they read its body (their `gate.rs`),
//! and then call `Pipeline::serve`. Requests from within the server go through
//! [`Pipeline::handle`], which authorizes them itself.

#![forbid(unsafe_code)]

pub mod admission;
mod apply;
mod author;
mod authorize;
mod batching;
mod capacity;
mod codec;
mod collection;
mod create;
mod delete;
mod delete_options;
mod essential;
mod guard;
mod heartbeat;
mod lease_writes;
mod limits;
mod metadata;
pub mod metrics;
mod modify;
mod ownership;
mod patch;
mod read;
pub mod refused;
mod replicas;
mod requests;
mod rounds;
mod scale;
mod trace;
mod translated;
mod unreadable;
mod update;
mod validation;
mod versions;
mod write;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

pub use admission::{Attributes, Chain, Extras, Operation, Plugin};
use apiserver_auth::audit;
use apiserver_cluster::handler::Handlers;
use apiserver_cluster::request::{Content, Reply, Request};
use apiserver_cluster::{Cluster, Shared};
use apiserver_registry::{Action, Kind, Verb};
pub use codec::{BODY_LIMIT, DEPTH_LIMIT, PATCH_TYPES, conform, schema_node_of};
pub use collection::concurrent_deletes;
use futures::future::BoxFuture;
use keelson_objects::status::StatusError;
pub use lease_writes::LeaseWrites;
pub use limits::Limits;
pub use requests::admission_chain;

use crate::metrics::Metrics;

pub struct Pipeline {
    pub shared: Shared,
    pub admission: Chain,
    pub handlers: Handlers,
    pub limits: Limits,
    pub metrics: Metrics,
    pub lease_writes: LeaseWrites,
}

/// The registry, the cache and what else it stands on are the pipeline's own.
impl Deref for Pipeline {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Pipeline {
    pub fn cluster(self: &Arc<Pipeline>) -> Cluster {
        Cluster(self.clone())
    }

    /// One request of a known user, from authorization to the response.
    #[keelson_process::boxed]
    pub async fn handle(self: &Arc<Pipeline>, request: Request) -> Result<Reply, StatusError> {
        let since = Instant::now();
        let response = self.try_handle(&request).await;
        let code = response
            .as_ref()
            .map_or_else(StatusError::code, |response| response.code);
        self.metrics
            .answered(request.verb, code, since.elapsed().as_secs_f64());
        response
    }

    async fn try_handle(self: &Arc<Pipeline>, request: &Request) -> Result<Reply, StatusError> {
        self.authorize_request(&request.user, &request.info())
            .await?;
        let _slot = self.limits.enter(request.verb).await?;
        self.execute(request).await
    }

    /// A request that a listener has authorized and given its seats.
    pub async fn serve(self: &Arc<Pipeline>, request: &Request) -> Result<Reply, StatusError> {
        audit::executing();
        if !request.body.bytes.is_empty() {
            audit::request_object(|| codec::for_audit(&request.body));
        }
        let response = self.execute(request).await?;
        match &response.content {
            Content::Object(json) => {
                audit::response_object(|| json.len(), || serde_json::from_slice(json).ok())
            }
            Content::List(listing) => audit::response_object(
                || listing.json_length(),
                || serde_json::from_slice(&listing.json()).ok(),
            ),
            Content::Watch(_) => {}
        }
        Ok(response)
    }

    async fn execute(self: &Arc<Pipeline>, request: &Request) -> Result<Reply, StatusError> {
        ownership::check_options(request)?;
        let mut response = match trace::span(request) {
            Some(span) => tracing::Instrument::instrument(self.dispatch(request), span.clone())
                .await
                .inspect_err(|failure| trace::record_failure(&span, failure)),
            None => self.dispatch(request).await,
        }?;
        if governs_requests(&request.kind)
            && !matches!(request.verb, Verb::Get | Verb::List | Verb::Watch)
        {
            // The write has succeeded, whether or not the cache follows in time.
            let _ = self.cache.shows_own_writes(&request.kind).await;
        }
        if let Content::Object(json) = &mut response.content {
            codec::normalize_response(request, json);
        }
        response
            .warnings
            .extend(request.kind.deprecation.as_deref().map(str::to_owned));
        Ok(response)
    }

    async fn dispatch(self: &Arc<Pipeline>, request: &Request) -> Result<Reply, StatusError> {
        if request.kind.translation.is_some() || !request.subresource.is_empty() {
            return self.dispatch_boxed(request).await;
        }
        if !request.kind.allows(request.verb) {
            return Err(not_supported(&request.kind, request.verb));
        }
        if request.kind.is_virtual {
            let (object, warnings) = match request.verb {
                Verb::Create => self.decode_object(request)?,
                _ => Default::default(),
            };
            let response = self.exchange(request, object).await?;
            return Ok(Reply {
                warnings,
                ..response
            });
        }
        match request.verb {
            Verb::Get => self.get(request).await,
            Verb::List => self.list(request).await,
            Verb::Watch => self.watch(request).await,
            _ => self.dispatch_boxed(request).await,
        }
    }

    /// All but plain reads. A future is as large as its largest branch, and is copied at every
    /// level on its way to the listener. And what is not boxed here would be compiled once more in
    /// each crate that awaits it.
    fn dispatch_boxed<'a>(
        self: &'a Arc<Pipeline>,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<Reply, StatusError>> {
        if let Some(translation) = &request.kind.translation {
            return Box::pin(self.translate(request, translation));
        }
        match request.verb {
            _ if !request.subresource.is_empty() => Box::pin(self.dispatch_subresource(request)),
            _ if batching::is_node_heartbeat(request) => Box::pin(async {
                self.limits.heartbeats.join().await;
                match request.verb {
                    Verb::Update => self.update(request).await,
                    _ => self.patch(request).await,
                }
            }),
            Verb::Create | Verb::Update | Verb::Patch
                if is_checked_against_kinds(&request.kind) =>
            {
                Box::pin(async {
                    self.kinds_caught_up().await?;
                    match request.verb {
                        Verb::Create => self.create(request).await,
                        Verb::Update => self.update(request).await,
                        _ => self.patch(request).await,
                    }
                })
            }
            Verb::Create => Box::pin(self.create(request)),
            Verb::Update => Box::pin(self.update(request)),
            Verb::Patch => Box::pin(self.patch(request)),
            Verb::Delete => Box::pin(self.delete(request)),
            Verb::DeleteCollection => Box::pin(self.delete_collection(request)),
            Verb::Get | Verb::List | Verb::Watch => {
                unreachable!("`dispatch` serves plain reads itself")
            }
        }
    }

    async fn exchange(
        self: &Arc<Pipeline>,
        request: &Request,
        body: serde_json::Value,
    ) -> Result<Reply, StatusError> {
        let handler = self.handlers.exchange(&request.kind, &request.subresource);
        handler
            .ok_or_else(StatusError::no_such_resource)?
            .exchange(&self.cluster(), request, body)
            .await
    }

    async fn dispatch_subresource(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let kind = &request.kind;
        let Some(subresource) = kind.find_subresource(&request.subresource) else {
            return Err(StatusError::no_such_resource());
        };
        if !subresource.verbs.contains(&request.verb) {
            return Err(not_supported(kind, request.verb));
        }
        match (&subresource.action, request.verb) {
            (Action::Status | Action::Variant(_), Verb::Get) => self.get(request).await,
            (Action::Status | Action::Variant(_), Verb::Update) => self.update(request).await,
            (Action::Status | Action::Variant(_), Verb::Patch) => self.patch(request).await,
            (Action::Scale(fields), _) => self.scale(request, fields).await,
            (Action::Exchange, _) => {
                let body = match request.verb {
                    Verb::Get => serde_json::Value::Null,
                    _ => self.decode_exchange(request, subresource)?,
                };
                self.exchange(request, body).await
            }
            (Action::Connect, _) => Err(StatusError::bad_request(format!(
                "{} of {} is served on the REST port only",
                subresource.name, kind.resource
            ))),
            (Action::Status | Action::Variant(_), _) => Err(not_supported(kind, request.verb)),
        }
    }
}

/// Admission and authorization read these kinds from the cache. A client that has changed one
/// expects its next request to obey it.
fn governs_requests(kind: &Kind) -> bool {
    match &*kind.group {
        "" => matches!(
            &*kind.resource,
            "namespaces" | "limitranges" | "resourcequotas" | "serviceaccounts"
        ),
        "admissionregistration.k8s.io"
        | "rbac.authorization.k8s.io"
        | "scheduling.k8s.io"
        | "node.k8s.io" => true,
        "storage.k8s.io" => kind.resource == "storageclasses",
        "networking.k8s.io" => kind.resource == "ingressclasses",
        _ => false,
    }
}

/// A policy's expressions are type-checked once, as it is written, so a kind that was defined a
/// moment ago must be known.
fn is_checked_against_kinds(kind: &Kind) -> bool {
    kind.group == "admissionregistration.k8s.io" && kind.resource == "validatingadmissionpolicies"
}

fn not_supported(kind: &Kind, verb: Verb) -> StatusError {
    StatusError::method_not_supported(&kind.as_group_resource(), verb.name())
}
