//! A call of the gRPC port: who sends it, the [`Gate`], and then the pipeline or an extension API
//! server. Messages carry JSON.

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::audit::Origin;
use apiserver_auth::request_info::{RequestInfo, Target};
use apiserver_cache::query::Options;
use apiserver_cache::{Listing, WatchItem, WatchStream, yielding};
use apiserver_cluster::request::{Body, Content, LeaderGuard, Reply, Request};
use apiserver_explain::advisers;
use apiserver_handlers::aggregation::{Remote, Remotes};
use apiserver_pipeline::BODY_LIMIT;
use apiserver_registry::user::User;
use apiserver_registry::{Derived, Verb};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use keelson_grpc::api::api_server::Api;
use keelson_grpc::api::{
    CallRequest, CallResponse, Options as WireOptions, Target as WireTarget, Verb as WireVerb,
    WatchEvent, WatchRequest, WatchResponse, watch_event,
};
use keelson_objects::status::StatusError;
use tonic::metadata::MetadataMap;
use tonic::{Request as Call, Response, Status};

use super::received::Received;
use super::relay;
use super::relay::Relay;
use super::view::{self, View};
use crate::gate::{Gate, Load, Passage};
use crate::messages::body;
use crate::pages::discovery;
use crate::{credentials, table};

/// Watches of one thread that are told within this time are told of the same event.
const SAME_EVENT: Duration = Duration::from_millis(1);
/// A page of a list is one message, which is held whole at both ends. It ends before this size,
/// with fewer items than its limit.
const PAGE_BYTES: usize = 4 << 20;
/// The machine's memory is divided by this for the largest list without a limit.
const UNPAGED_DIVISOR: usize = 16;

pub struct Calls {
    gate: Arc<Gate>,
    /// The response to a GET without a target.
    discovery: Derived<Bytes>,
    remotes: Remotes,
}

struct Caller {
    user: Arc<User>,
    peer: Option<SocketAddr>,
    metadata: MetadataMap,
    _received: Option<Received>,
}

/// What a call says. Authorization and execution both read it from here.
struct Route<'a> {
    verb: Verb,
    target: Target<'a>,
    options: Options,
    /// The extension API server that serves the target.
    remote: Option<Arc<Remote>>,
}

impl Caller {
    #[allow(clippy::result_large_err)]
    fn of<Message>(call: Call<Message>, gate: &Gate) -> Result<(Caller, Message), Status> {
        let (user, peer) = (
            credentials::of_call(&call, &gate.pipeline)?,
            call.remote_addr(),
        );
        let (metadata, mut extensions, message) = call.into_parts();
        Ok((
            Caller {
                user,
                peer,
                metadata,
                _received: extensions.remove(),
            },
            message,
        ))
    }

    fn within_process(user: Arc<User>) -> Caller {
        Caller {
            user,
            peer: None,
            metadata: MetadataMap::new(),
            _received: None,
        }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.metadata.get(name)?.to_str().ok()
    }

    /// The audit event shows the URI that the same request has on the REST port.
    fn origin(&self, target: Target<'_>) -> Origin<'_> {
        let Target {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        } = target;
        let root = if group.is_empty() { "api" } else { "apis" };
        let within = if namespace.is_empty() {
            ""
        } else {
            "namespaces"
        };
        let segments = [
            root,
            group,
            version,
            within,
            namespace,
            resource,
            name,
            subresource,
        ];
        Origin {
            audit_id: uuid::Uuid::new_v4().to_string().into(),
            uri: segments
                .into_iter()
                .filter(|segment| !segment.is_empty())
                .flat_map(|segment| ["/", segment])
                .collect(),
            user_agent: self.header("user-agent").unwrap_or_default(),
            source_ips: self.peer.iter().map(SocketAddr::ip).collect(),
        }
    }
}

impl Calls {
    pub fn new(gate: Arc<Gate>) -> Calls {
        Calls {
            gate,
            discovery: Derived::new(|kinds, _| discovery::everything(kinds)),
            remotes: Remotes::default(),
        }
    }

    fn route<'a>(
        &self,
        verb: Verb,
        target: Option<&'a mut WireTarget>,
        options: Option<WireOptions>,
    ) -> Result<Route<'a>, StatusError> {
        let target =
            target.ok_or_else(|| StatusError::bad_request("the request names no target"))?;
        let find = || {
            self.remotes.find(
                &self.gate.pipeline.cluster(),
                &target.group,
                &target.version,
            )
        };
        let remote = if target.group.is_empty() {
            None
        } else {
            find()
        };
        if let Some(remote) = &remote {
            *target = relay::target_over_http(remote, target)?;
        }
        let WireTarget {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        } = &*target;
        let target = Target {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        };
        let verb = if remote.is_some() {
            relay::verb_over_http(verb, target)?
        } else {
            verb
        };
        let wire = options.unwrap_or_default();
        let options = Options {
            label_selector: wire.label_selector,
            field_selector: wire.field_selector,
            resource_version: wire.resource_version,
            resource_version_match: wire.resource_version_match,
            limit: wire.limit,
            page_bytes: (verb == Verb::List && wire.limit > 0).then_some(PAGE_BYTES),
            continue_token: wire.continue_token,
            dry_run: wire.dry_run,
            field_manager: wire.field_manager,
            force: wire.force,
            field_validation: wire.field_validation,
            with_trace: true,
            ..Options::default()
        };
        Ok(Route {
            verb,
            target,
            options,
            remote,
        })
    }

    /// Takes a call through the gate. The passage lasts as long as the response does.
    async fn pass<Output>(
        &self,
        (caller, route): (&Caller, &Route<'_>),
        body_bytes: usize,
        work: Pin<&mut impl Future<Output = Result<(u16, Output), StatusError>>>,
    ) -> Result<(Output, Passage), StatusError> {
        let (gate, mut passage) = (&self.gate, Passage::begin());
        // Another server may read a selector differently, so there it gives no rights.
        let none = Options::default();
        let options = if route.remote.is_some() {
            &none
        } else {
            &route.options
        };
        let info = RequestInfo::new(route.verb.name(), route.target, options);
        let load = Load {
            body_bytes,
            page: options.limit,
            ..Load::of(table::BY_SIZE)
        };
        let outcome = match gate
            .receive(&mut passage, &caller.user, &info, || {
                caller.origin(route.target)
            })
            .await
        {
            Ok(()) => {
                gate.pass(&mut passage, (&caller.user, &info), load, work)
                    .await
            }
            Err(failure) => Err(failure),
        };
        if let (Err(failure), Some(record)) = (&outcome, &passage.record) {
            record.failed(failure);
        }
        passage.measurement.is_dry_run = options.dry_run;
        gate.respond(
            &mut passage,
            &info,
            outcome
                .as_ref()
                .map_or_else(StatusError::code, |(code, _)| *code),
        );
        outcome.map(|(_, output)| (output, passage))
    }

    /// The request, or the Status that a REST client would get for it.
    async fn request(&self, caller: &Caller, route: &Route<'_>) -> Result<Request, StatusError> {
        let Route { verb, target, .. } = *route;
        let found = self
            .gate
            .pipeline
            .find_kind(target.group, target.version, target.resource)
            .await;
        let kind = found.ok_or_else(StatusError::no_such_resource)?;
        let across = target.name.is_empty() && matches!(verb, Verb::List | Verb::Watch);
        if kind.namespaced() == target.namespace.is_empty() && !(kind.namespaced() && across) {
            let not = if kind.namespaced() { "" } else { " not" };
            return Err(StatusError::bad_request(format!(
                "{} need{not} a namespace",
                kind.resource
            )));
        }
        // Without a name, a handler might take one from the body or respond with any object.
        let is_about_one = matches!(verb, Verb::Get | Verb::Update | Verb::Patch | Verb::Delete);
        if target.name.is_empty() && (is_about_one || !target.subresource.is_empty()) {
            return Err(StatusError::bad_request("resource name may not be empty"));
        }
        Ok(Request::new(
            target,
            caller.user.clone(),
            verb,
            kind,
            route.options.clone(),
        ))
    }

    async fn call_target(
        &self,
        caller: &Caller,
        mut call: CallRequest,
    ) -> Result<CallResponse, StatusError> {
        let verb = match call.verb() {
            WireVerb::Get => Verb::Get,
            WireVerb::List => Verb::List,
            WireVerb::Create => Verb::Create,
            WireVerb::Update => Verb::Update,
            WireVerb::Patch => Verb::Patch,
            WireVerb::Delete => Verb::Delete,
            WireVerb::DeleteCollection => Verb::DeleteCollection,
            WireVerb::Unspecified => {
                return Err(StatusError::bad_request("the request names no verb"));
            }
        };
        let route = self.route(verb, call.target.as_mut(), call.options)?;
        let body = Body {
            bytes: call.body,
            content_type: call.content_type,
        };
        let body_bytes = body.bytes.len();
        let work = pin!(async {
            if body_bytes > BODY_LIMIT {
                return Err(body::too_large());
            }
            let mut reply = match &route.remote {
                Some(remote) => {
                    Box::pin(self.relay(caller, &route, remote).call(route.verb, body)).await?
                }
                None => {
                    let mut request = self.request(caller, &route).await?;
                    request.body = body;
                    request.traceparent = caller.header("traceparent").map(str::to_owned);
                    request.guard = call.guard.map(|guard| LeaderGuard {
                        namespace: guard.namespace,
                        name: guard.name,
                        holder: guard.holder,
                        transitions: i64::from(guard.transitions),
                    });
                    self.gate.execute(request).await.0?
                }
            };
            if let Content::List(listing) = &mut reply.content {
                self.bound(listing, route.verb)?;
            }
            Ok((reply.code, response(reply)))
        });
        Ok(self.pass((caller, &route), body_bytes, work).await?.0)
    }

    /// Keeps a list that was not asked for in pages within what one message may take of the
    /// machine's memory.
    fn bound(&self, listing: &mut Listing, verb: Verb) -> Result<(), StatusError> {
        // No component reads what a collection had, and the deletes have succeeded.
        if verb == Verb::DeleteCollection && listing.json_length() > PAGE_BYTES {
            listing.entries.clear();
        }
        let max_bytes = (self.gate.pipeline.cache.memory().usage().machine / UNPAGED_DIVISOR)
            .max(2 * PAGE_BYTES);
        if listing.json_length() <= max_bytes {
            return Ok(());
        }
        let why = format!(
            "the list has more than {} MiB: ask for it in pages, with a limit",
            max_bytes >> 20
        );
        Err(StatusError::request_entity_too_large(why))
    }

    async fn open_watch(
        &self,
        caller: &Caller,
        mut watch: WatchRequest,
    ) -> Result<BoxStream<'static, WatchResponse>, StatusError> {
        if watch.target.as_ref().is_some_and(advisers::is_meant) {
            return Ok(self.gate.explain.advisers.attend(&caller.user)?.boxed());
        }
        let mut route = self.route(Verb::Watch, watch.target.as_mut(), watch.options)?;
        let options = &mut route.options;
        options.allow_watch_bookmarks = watch.allow_bookmarks;
        options.timeout_seconds = watch.timeout_seconds;
        if watch.send_initial_events {
            options.send_initial_events = Some(true);
            // The end of the initial state is a bookmark, so asking for one is asking for the
            // other.
            options.allow_watch_bookmarks = true;
            if options.resource_version_match.is_empty() {
                options.resource_version_match = "NotOlderThan".to_owned();
            }
        }
        let work = pin!(async {
            if let Some(remote) = &route.remote {
                return Ok((
                    200,
                    Box::pin(self.relay(caller, &route, remote).watch()).await?,
                ));
            }
            let request = self.request(caller, &route).await?;
            match self.gate.pipeline.serve(&request).await?.content {
                Content::Watch(mut stream) => {
                    Box::pin(stream.expire_if_ahead(self.gate.pipeline.cluster().store())).await?;
                    // This is how an informer asks whether it has seen everything.
                    if request.options.timeout_seconds == 1 {
                        stream.bookmark_at_once();
                    }
                    Ok((
                        200,
                        events(stream, View::from_header(caller.header(view::HEADER))).boxed(),
                    ))
                }
                _ => Err(StatusError::internal(
                    "the response to a watch is an object",
                )),
            }
        });
        let (events, passage) = self.pass((caller, &route), 0, work).await?;
        let with_passage = stream::unfold((events, passage), |(mut events, passage)| async move {
            Some((events.next().await?, (events, passage)))
        });
        Ok(with_passage.boxed())
    }

    fn relay<'a>(
        &self,
        caller: &Caller,
        route: &'a Route<'a>,
        remote: &'a Arc<Remote>,
    ) -> Relay<'a> {
        let (cluster, user) = (self.gate.pipeline.cluster(), caller.user.clone());
        Relay {
            cluster,
            remote,
            user,
            target: route.target,
            options: &route.options,
        }
    }
}

impl Calls {
    async fn respond(&self, caller: Caller, call: CallRequest) -> CallResponse {
        let failure = |error: StatusError| {
            response(Reply::bytes(error.code(), error.status().to_bytes().into()))
        };
        if call.verb() == WireVerb::Get
            && call
                .target
                .as_ref()
                .is_some_and(|target| *target == WireTarget::default())
        {
            return Box::pin(self.discover(&caller.user))
                .await
                .unwrap_or_else(failure);
        }
        if let Some(target) = call
            .target
            .as_ref()
            .filter(|target| advisers::is_meant(target))
        {
            let taken = self
                .gate
                .explain
                .advisers
                .reply(&caller.user, &target.name, call.body);
            return taken.map_or_else(failure, |()| response(Reply::bytes(200, "{}".into())));
        }
        self.call_target(&caller, call)
            .await
            .unwrap_or_else(failure)
    }

    /// Whoever is authenticated may know what is served.
    async fn discover(&self, user: &User) -> Result<CallResponse, StatusError> {
        let work = pin!(async {
            self.gate.pipeline.kinds_settled().await;
            Ok(response(Reply::bytes(
                200,
                Bytes::clone(&self.discovery.of(&self.gate.pipeline.registry)),
            )))
        });
        let load = Load {
            is_public: true,
            ..Load::of(table::LIGHT)
        };
        self.gate
            .pass(
                &mut Passage::begin(),
                (user, &RequestInfo::of_path("get", "/apis")),
                load,
                work,
            )
            .await
    }

    async fn stream(
        &self,
        caller: Caller,
        watch: WatchRequest,
    ) -> BoxStream<'static, WatchResponse> {
        self.open_watch(&caller, watch)
            .await
            .unwrap_or_else(|error| {
                let failure = WatchEvent {
                    r#type: watch_event::Type::Error.into(),
                    object: error.status().to_bytes().into(),
                };
                stream::iter([WatchResponse {
                    events: vec![failure],
                }])
                .boxed()
            })
    }

    /// A call that has not come through a listener.
    pub async fn call_as(&self, user: Arc<User>, call: CallRequest) -> CallResponse {
        self.respond(Caller::within_process(user), call).await
    }

    pub async fn watch_as(
        &self,
        user: Arc<User>,
        watch: WatchRequest,
    ) -> BoxStream<'static, WatchResponse> {
        self.stream(Caller::within_process(user), watch).await
    }
}

#[tonic::async_trait]
impl Api for Calls {
    async fn call(&self, call: Call<CallRequest>) -> Result<Response<CallResponse>, Status> {
        let (caller, call) = Caller::of(call, &self.gate)?;
        Ok(Response::new(self.respond(caller, call).await))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

    async fn watch(&self, call: Call<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, watch) = Caller::of(call, &self.gate)?;
        Ok(Response::new(
            self.stream(caller, watch).await.map(Ok).boxed(),
        ))
    }
}

fn response(reply: Reply) -> CallResponse {
    let body = match reply.content {
        Content::Object(json) => json,
        Content::List(mut listing) => {
            listing
                .entries
                .iter_mut()
                .for_each(|entry| *entry = entry.traced());
            listing.json()
        }
        Content::Watch(_) => Bytes::new(),
    };
    CallResponse {
        code: i32::from(reply.code),
        body,
        warnings: reply.warnings,
    }
}

fn events(watch: Box<WatchStream>, view: View) -> impl Stream<Item = WatchResponse> {
    stream::unfold(watch, move |mut watch| async move {
        let mut events = Vec::new();
        while events.is_empty() {
            let items = watch.next().await?;
            // The workers of the REST listener have most to do.
            yielding::give_way(SAME_EVENT);
            events.extend(
                items
                    .iter()
                    .filter_map(|item| Some(event(item, view.object(&watch.kind, item)?))),
            );
        }
        Some((WatchResponse { events }, watch))
    })
}

fn event(item: &WatchItem, object: Bytes) -> WatchEvent {
    let kind = match item.kind() {
        "ADDED" => watch_event::Type::Added,
        "MODIFIED" => watch_event::Type::Modified,
        "DELETED" => watch_event::Type::Deleted,
        "BOOKMARK" => watch_event::Type::Bookmark,
        _ => watch_event::Type::Error,
    };
    WatchEvent {
        r#type: kind.into(),
        object,
    }
}
