//! The calls of the gRPC listener.

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use keelson_objects::status::StatusError;
use keelson_wire::api::{
    CallRequest, CallResponse, Options as WireOptions, Target, Verb as WireVerb, WatchEvent, WatchRequest,
    WatchResponse, api_server::Api, watch_event,
};
use tonic::{Request as Call, Response, Status};

use super::{body, credentials, discovery, gate::Gate, relay::Relay};
use crate::{
    aggregation::Remotes,
    authentication::User,
    cache::{WatchItem, WatchStream},
    courtesy,
    pipeline::{Answer, BODY_LIMIT, Body, Content, LeaderGuard, Options, Pipeline, Request},
    registry::{Derived, Verb},
};

/// Watches of one thread that are told within this time are told of the same event.
const SAME_EVENT: Duration = Duration::from_millis(1);

pub(super) struct Door {
    pipeline: Arc<Pipeline>,
    /// The answer to a GET without a target.
    discovery: Derived<Bytes>,
    remotes: Remotes,
}

impl Door {
    pub fn new(gate: Arc<Gate>) -> Door {
        let discovery = Derived::new(|kinds, _| discovery::everything(kinds));
        Door { pipeline: gate.pipeline.clone(), discovery, remotes: Remotes::default() }
    }

    /// None: this server answers itself.
    fn relay(&self, user: &Arc<User>, target: Option<&Target>) -> Option<Relay<'_>> {
        let target = target.filter(|target| !target.group.is_empty())?;
        let remote = self.remotes.find(&self.pipeline.cluster(), &target.group, &target.version)?;
        Some(Relay { pipeline: &self.pipeline, remote, user: user.clone() })
    }

    /// The request, or the Status that a REST client would get for it.
    async fn request(
        &self,
        user: Arc<User>,
        verb: Verb,
        target: Option<Target>,
        options: Option<WireOptions>,
    ) -> Result<Request, StatusError> {
        let target = target.ok_or_else(|| StatusError::bad_request("the request names no target"))?;
        let found = self.pipeline.find_kind(&target.group, &target.version, &target.resource).await;
        let kind = found.ok_or_else(StatusError::no_such_resource)?;
        let across = target.name.is_empty() && matches!(verb, Verb::List | Verb::Watch);
        if kind.namespaced() == target.namespace.is_empty() && !(kind.namespaced() && across) {
            return Err(StatusError::bad_request(format!(
                "{} need{} a namespace",
                kind.resource,
                if kind.namespaced() { "" } else { " not" }
            )));
        }
        let wire = options.unwrap_or_default();
        let options = Options {
            label_selector: wire.label_selector,
            field_selector: wire.field_selector,
            resource_version: wire.resource_version,
            resource_version_match: wire.resource_version_match,
            limit: wire.limit,
            continue_token: wire.continue_token,
            dry_run: wire.dry_run,
            field_manager: wire.field_manager,
            force: wire.force,
            field_validation: wire.field_validation,
            with_trace: true,
            ..Options::default()
        };
        Ok(Request {
            user,
            verb,
            kind,
            subresource: target.subresource,
            namespace: target.namespace,
            name: target.name,
            rest: String::new(),
            options,
            body: Body::default(),
            guard: None,
            traceparent: None,
            user_agent: String::new(),
        })
    }

    async fn answer(
        &self,
        user: Arc<User>,
        call: CallRequest,
        traceparent: Option<String>,
    ) -> Result<Answer, StatusError> {
        let verb = match call.verb() {
            WireVerb::Get => Verb::Get,
            WireVerb::List => Verb::List,
            WireVerb::Create => Verb::Create,
            WireVerb::Update => Verb::Update,
            WireVerb::Patch => Verb::Patch,
            WireVerb::Delete => Verb::Delete,
            WireVerb::DeleteCollection => Verb::DeleteCollection,
            WireVerb::Unspecified => return Err(StatusError::bad_request("the request names no verb")),
        };
        if let Some(relay) = self.relay(&user, call.target.as_ref()) {
            return Box::pin(relay.call(verb, call)).await;
        }
        let mut request = self.request(user, verb, call.target, call.options).await?;
        if call.body.len() > BODY_LIMIT {
            return Err(StatusError::request_entity_too_large(format!("limit is {BODY_LIMIT}")));
        }
        request.body = Body { bytes: call.body, content_type: call.content_type };
        request.traceparent = traceparent;
        request.guard = call.guard.map(|guard| LeaderGuard {
            namespace: guard.namespace,
            name: guard.name,
            holder: guard.holder,
            transitions: i64::from(guard.transitions),
        });
        self.pipeline.handle(request).await
    }
}

fn metadata_text<T>(call: &Call<T>, key: &str) -> Option<String> {
    call.metadata().get(key).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

/// Whoever is authenticated may know what is served.
fn asks_for_discovery(call: &CallRequest) -> bool {
    call.verb() == WireVerb::Get && call.target.as_ref().is_some_and(|target| *target == Target::default())
}

fn failure(error: &StatusError) -> CallResponse {
    CallResponse { code: i32::from(error.code()), body: error.status().to_bytes().into(), warnings: Vec::new() }
}

#[tonic::async_trait]
impl Api for Door {
    async fn call(&self, call: Call<CallRequest>) -> Result<Response<CallResponse>, Status> {
        let user = credentials::of_call(&call, &self.pipeline)?;
        let traceparent = metadata_text(&call, "traceparent");
        if asks_for_discovery(call.get_ref()) {
            self.pipeline.kinds_settled().await;
            let discovery = self.discovery.of(&self.pipeline.registry);
            return Ok(Response::new(CallResponse { code: 200, body: Bytes::clone(&discovery), warnings: Vec::new() }));
        }
        let response = match self.answer(user, call.into_inner(), traceparent).await {
            Ok(answer) => {
                let body = match answer.content {
                    Content::Object(json) => json,
                    Content::List(mut listing) => {
                        listing.entries.iter_mut().for_each(|entry| *entry = entry.traced());
                        body::whole_list(&listing)
                    }
                    Content::Watch(_) => Bytes::new(),
                };
                CallResponse { code: i32::from(answer.code), body, warnings: answer.warnings }
            }
            Err(error) => failure(&error),
        };
        Ok(Response::new(response))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

    async fn watch(&self, call: Call<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let user = credentials::of_call(&call, &self.pipeline)?;
        let watch = call.into_inner();
        if let Some(relay) = self.relay(&user, watch.target.as_ref()) {
            return Ok(Response::new(relay.watch(watch).await.map(Ok).boxed()));
        }
        let opened = async {
            let mut request = self.request(user, Verb::Watch, watch.target, watch.options).await?;
            let options = &mut request.options;
            options.allow_watch_bookmarks = watch.allow_bookmarks;
            options.timeout_seconds = watch.timeout_seconds;
            if watch.send_initial_events {
                options.send_initial_events = Some(true);
                // The end of the initial state is a bookmark, so asking for one is asking for the other.
                options.allow_watch_bookmarks = true;
                if options.resource_version_match.is_empty() {
                    options.resource_version_match = "NotOlderThan".to_owned();
                }
            }
            match self.pipeline.handle(request).await?.content {
                Content::Watch(stream) => Ok(stream),
                _ => Err(StatusError::internal("a watch was answered with an object")),
            }
        };
        let events: Self::WatchStream = match opened.await {
            Ok(watch) => Box::pin(stream::unfold(watch, |mut watch: Box<WatchStream>| async move {
                let items = watch.next().await?;
                // The workers of the other door, which have most to do.
                courtesy::give_way(SAME_EVENT);
                let events = items.iter().map(event).collect();
                Some((Ok(WatchResponse { events }), watch))
            })),
            Err(error) => {
                let object = Bytes::from(error.status().to_bytes());
                let events = vec![WatchEvent { r#type: watch_event::Type::Error.into(), object }];
                Box::pin(stream::once(async move { Ok(WatchResponse { events }) }))
            }
        };
        Ok(Response::new(events))
    }
}

fn event(item: &WatchItem) -> WatchEvent {
    let kind = match item.kind() {
        "ADDED" => watch_event::Type::Added,
        "MODIFIED" => watch_event::Type::Modified,
        "DELETED" => watch_event::Type::Deleted,
        "BOOKMARK" => watch_event::Type::Bookmark,
        _ => watch_event::Type::Error,
    };
    WatchEvent { r#type: kind.into(), object: item.traced_object() }
}
