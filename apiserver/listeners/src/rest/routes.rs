//! A request of the REST port, from its head to its response: who sends it, the [`Gate`], and then
//! its handler in the [`table`].

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::query::Options;
use apiserver_cluster::handler::Connect;
use apiserver_cluster::request::Request;
use apiserver_handlers::aggregation::{Remote, Remotes};
use apiserver_handlers::streams;
use apiserver_pipeline::BODY_LIMIT;
use apiserver_registry::Verb;
use apiserver_registry::user::User;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Version};
use hyper::body::Incoming;
use keelson_objects::status::StatusError;
use keelson_process::Process;

use super::aggregated;
use crate::encoding::form::Form;
use crate::encoding::{accept, respond, views};
use crate::gate::{Gate, Load, Passage};
use crate::keelson::past;
use crate::messages::message::{Head, Response, not_found};
use crate::messages::path::ResourcePath;
use crate::messages::query::Query;
use crate::messages::{body, connect, impersonation, origin, path, query, sending};
use crate::pages::Pages;
use crate::table::{Handler, Owner};
use crate::{credentials, keelson, table};

/// The `proxy` subresource, which accepts every HTTP method and may respond with any content type.
const PROXY: &str = "proxy";
const FLOW_SCHEMA_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL_HEADER: HeaderName =
    HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
/// A GET with a response at least this large gets 429 if its tenant already has too much unread
/// response data.
const LARGE_RESPONSE_BYTES: u64 = 1 << 20;

/// The state that all workers of the REST listener share to dispatch requests.
pub(crate) struct Router {
    pub gate: Arc<Gate>,
    remotes: Remotes,
    pub pages: Pages,
}

impl Router {
    pub fn new(gate: Arc<Gate>, process: Process) -> Router {
        Router {
            pages: Pages::new(gate.clone(), process),
            gate,
            remotes: Remotes::default(),
        }
    }
}

/// A request's parsed path, verb and query, and its handler. Authorization and execution both read
/// them from here.
struct Route<'a> {
    head: &'a Head,
    /// The resource that the path names, or `None` for a non-resource URL.
    path: Option<ResourcePath<'a>>,
    verb: Cow<'static, str>,
    query: Query,
    /// The extension API server that serves the path.
    remote: Option<Arc<Remote>>,
    row: &'static table::Route,
}

/// The mutable state of one request that is needed to build its response, whether it succeeds or
/// fails.
struct Exchange {
    /// The request body, until a handler takes it.
    payload: Option<Incoming>,
    form: Form,
    /// An error in the query or the Accept header. It is reported only once the request is
    /// authorized.
    problem: Option<StatusError>,
    /// The warnings to send with an error response.
    warnings: Vec<String>,
}

/// Handles one REST request: authenticates it, passes it through the [`Gate`] to its handler, and
/// turns any error into a Status.
pub(crate) async fn handle(router: &Router, mut head: Head, payload: Incoming) -> Response {
    let protocol_token = credentials::take_protocol_token(&mut head.headers);
    let (gate, mut passage) = (&router.gate, Passage::begin());
    let route = Route::parse(&head, router);
    let (info, audit_id) = (route.info(), origin::audit_id(&head));
    let (form, problem) = route
        .form()
        .map_or_else(|problem| (Form::PLAIN, Some(problem)), |form| (form, None));
    let mut exchange = Exchange {
        payload: Some(payload),
        form,
        problem,
        warnings: Vec::new(),
    };
    let user = authenticate(
        (&head, protocol_token.as_deref()),
        gate,
        &mut passage,
        &info,
        &audit_id,
    )
    .await;
    let user = user.and_then(|user| {
        if let Some(permit) = &head.permit {
            permit.charge_to(
                gate.tenants
                    .large_head(&user, crate::messages::heads::size(&head.headers))?,
            );
        }
        Ok(user)
    });
    let outcome = match &user {
        Ok(user) => {
            gate.pass(
                &mut passage,
                (user, &info),
                route.load(),
                pin!(serve(router, &route, user, &mut exchange)),
            )
            .await
        }
        Err(failure) => Err(failure.clone()),
    };
    // An HTTP/1.1 connection cannot be reused if a request body is left unread.
    let is_drained = outcome.is_err() || head.version < Version::HTTP_2;
    let mut response = outcome.unwrap_or_else(|failure| {
        passage
            .record
            .iter()
            .for_each(|record| record.failed(&failure));
        respond::rejection(&failure, &exchange.warnings, exchange.form)
    });
    if let Some(payload) = exchange.payload.as_mut().filter(|_| is_drained) {
        body::drain(payload, response.status().as_u16()).await;
    }
    let headers = response.headers_mut();
    headers.insert(origin::AUDIT_ID, audit_id);
    if let Some(schema) = &passage.schema {
        headers.insert(FLOW_SCHEMA_HEADER, schema.uid.clone());
        headers.insert(PRIORITY_LEVEL_HEADER, schema.level_uid.clone());
    }
    passage.measurement.is_dry_run = route.query.options.dry_run;
    passage.measurement.is_apply = info.verb == "patch"
        && head
            .text(header::CONTENT_TYPE)
            .starts_with(apiserver_cluster::request::APPLY);
    passage.measurement.response_bytes = response.body().length();
    gate.respond(&mut passage, &info, response.status().as_u16());
    match user {
        Ok(user) => sending::paced(response, passage, &gate.tenants, user),
        Err(_) => response,
    }
}

/// Authenticates the request, begins its audit record, and applies impersonation. Returns the user
/// to authorize it as.
async fn authenticate(
    (head, protocol_token): (&Head, Option<&str>),
    gate: &Gate,
    passage: &mut Passage,
    info: &RequestInfo<'_>,
    audit_id: &HeaderValue,
) -> Result<Arc<User>, StatusError> {
    let origin = || origin::of(head, audit_id);
    let sender = credentials::of_request(head, protocol_token, &gate.pipeline).await;
    let sender = sender
        .inspect_err(|_| gate.turn_away(info, origin, origin::failed_authentication(head)))?;
    gate.receive(passage, &sender, info, origin).await?;
    let Some(impersonated) =
        impersonation::apply(&gate.pipeline, &sender, &head.headers, info).await?
    else {
        return Ok(sender);
    };
    passage
        .record
        .iter()
        .for_each(|record| record.impersonating(&impersonated.user, impersonated.constraint));
    Ok(impersonated.user)
}

impl<'a> Route<'a> {
    /// Parses the request's path, query and verb, and looks up its handler.
    fn parse(head: &'a Head, router: &Router) -> Route<'a> {
        let remote = aggregated::group_version(head.path()).and_then(|(group, version)| {
            router
                .remotes
                .find(&router.gate.pipeline.cluster(), group, version)
        });
        // A request about the past is authorized as one about the present.
        let path = path::parse(past::split(head.path()).1);
        let owner = match (&remote, &path) {
            (Some(_), _) => Owner::Extension,
            (None, Some(_)) => Owner::Resource,
            (None, None) => Owner::Nobody,
        };
        let query = match &path {
            Some(path) if path.subresource == PROXY => Query::default(),
            Some(_) if remote.is_none() => query::parse(head.query()),
            // Another server or handler reads these options, and may parse a selector differently,
            // so they must grant no rights here.
            _ => {
                let problem = query::timeout_problem(head.query());
                Query {
                    options: Options::default(),
                    problem,
                    ..query::parse(head.query())
                }
            }
        };
        let verb = match (&path, &head.method) {
            (Some(path), method) => verb_of(method, path, &query).map_or("", Verb::name).into(),
            (None, &Method::GET) => "get".into(),
            (None, method) => method.as_str().to_ascii_lowercase().into(),
        };
        Route {
            head,
            path,
            verb,
            query,
            remote,
            row: table::find(&head.method, head.path(), owner),
        }
    }

    /// Returns the attributes by which the request is authorized and audited.
    fn info(&self) -> RequestInfo<'_> {
        match &self.path {
            Some(path) => RequestInfo::new(&self.verb, path.target(), &self.query.options),
            None => RequestInfo::of_path(&self.verb, self.head.path()),
        }
    }

    /// Estimates the request's cost for flow control, from its route, body size, page size and
    /// timeout.
    fn load(&self) -> Load {
        let budget = self.row.budget;
        // A body of unknown length counts as the largest that is allowed.
        let unknown = if matches!(&*self.verb, "create" | "update" | "patch") {
            BODY_LIMIT
        } else {
            0
        };
        let body_bytes = if budget.has_body {
            self.head
                .content_length()
                .unwrap_or(unknown)
                .min(BODY_LIMIT)
        } else {
            0
        };
        Load {
            body_bytes,
            page: self.query.options.limit,
            timeout: self.query.timeout,
            ..Load::of(budget)
        }
    }

    /// Negotiates the response's media type, pretty-printing and compression. Fails if the query or
    /// the Accept header is invalid.
    fn form(&self) -> Result<Form, StatusError> {
        let Route { head, query, .. } = self;
        query.problem.clone().map_or(Ok(()), Err)?;
        if self.remote.is_some()
            || self
                .path
                .as_ref()
                .is_none_or(|path| path.subresource == PROXY)
        {
            return Ok(Form::PLAIN);
        }
        let accepted = accept::negotiate(head.text(header::ACCEPT))?;
        let include = views::include_object(&query.include_object)?;
        let agent = head.text(header::USER_AGENT);
        let is_interactive = ["curl", "Wget", "Mozilla/5.0"]
            .iter()
            .any(|browser| agent.starts_with(browser));
        let gzip = head
            .text(header::ACCEPT_ENCODING)
            .split(',')
            .any(|coding| coding.trim().starts_with("gzip"));
        let has_pretty_parameter = head.query().contains("pretty=");
        Ok(Form {
            accepted,
            include,
            pretty: query.pretty || (is_interactive && !has_pretty_parameter),
            gzip,
            now: None,
        })
    }
}

/// Maps an HTTP method on a resource path to its Kubernetes verb, or `None` if the API has no such
/// method.
fn verb_of(method: &Method, path: &ResourcePath<'_>, query: &Query) -> Option<Verb> {
    let named = !path.name.is_empty();
    Some(match *method {
        Method::OPTIONS if path.subresource == PROXY => Verb::Get,
        Method::GET | Method::HEAD
            if path.subresource.is_empty() && (path.watch || (query.watch && !named)) =>
        {
            Verb::Watch
        }
        Method::GET | Method::HEAD if named => Verb::Get,
        Method::GET | Method::HEAD => Verb::List,
        Method::POST => Verb::Create,
        Method::PUT => Verb::Update,
        Method::PATCH => Verb::Patch,
        Method::DELETE if named => Verb::Delete,
        Method::DELETE => Verb::DeleteCollection,
        _ => return None,
    })
}

/// Dispatches an authorized request to the handler of its route.
async fn serve(
    router: &Router,
    route: &Route<'_>,
    user: &Arc<User>,
    exchange: &mut Exchange,
) -> Result<Response, StatusError> {
    let head = route.head;
    exchange.problem.take().map_or(Ok(()), Err)?;
    let (
        gate,
        table::Route {
            handler, budget, ..
        },
    ) = (&router.gate, route.row);
    let response = match (*handler, &route.remote, &route.path) {
        (Handler::Resource, _, Some(path)) => {
            serve_resource(gate, route, path, user, exchange).await?
        }
        (Handler::Extension, Some(remote), _) if path::is_unambiguous(head.path()) => {
            let payload = exchange
                .payload
                .take()
                .ok_or_else(|| StatusError::internal("the body was taken"))?;
            return Ok(Box::pin(aggregated::pass(
                &gate.pipeline.cluster(),
                remote,
                user,
                head,
                payload,
            ))
            .await);
        }
        (Handler::Past, _, path) => {
            let (path, verb, options) = (path.as_ref(), &*route.verb, &route.query.options);
            Box::pin(past::respond(
                gate,
                user,
                past::Read {
                    head,
                    path,
                    verb,
                    options,
                    form: exchange.form,
                },
            ))
            .await?
        }
        (Handler::Keelson(own), ..) => {
            let payload = exchange.payload.as_mut().filter(|_| budget.has_body);
            Box::pin(keelson::respond(own, gate, user, head, payload)).await?
        }
        (Handler::Page(page), ..) => router.pages.respond(page, head).await?,
        (Handler::MethodNotAllowed, ..) => return Err(StatusError::method_not_allowed()),
        (Handler::NotFound | Handler::Resource | Handler::Extension, ..) => return Ok(not_found()),
    };
    let is_large = response
        .body()
        .length()
        .map_or(route.verb == "list", |length| {
            length >= LARGE_RESPONSE_BYTES
        });
    if head.method == Method::GET && is_large {
        gate.tenants.buffer_response(user, 0)?;
    }
    Ok(response)
}

/// Serves a request for an API resource: finds its kind, reads the body, runs the pipeline, and
/// encodes the response.
async fn serve_resource(
    gate: &Gate,
    route: &Route<'_>,
    path: &ResourcePath<'_>,
    user: &Arc<User>,
    exchange: &mut Exchange,
) -> Result<Response, StatusError> {
    let (pipeline, head) = (&gate.pipeline, route.head);
    let Some(kind) = pipeline
        .find_kind(&path.group, &path.version, &path.resource)
        .await
    else {
        let kinds = pipeline.registry.present();
        let mut built_in = kinds.iter().filter(|kind| kind.form.is_none());
        let is_served =
            built_in.any(|kind| kind.group == path.group && kind.version == path.version);
        return if is_served {
            Err(StatusError::no_such_resource())
        } else {
            Ok(not_found())
        };
    };
    if !kind.namespaced() && !path.namespace.is_empty() {
        return Ok(not_found());
    }
    let verb = Verb::named(&route.verb).filter(|verb| is_routed(*verb, &head.method, path));
    let verb = verb.ok_or_else(StatusError::method_not_allowed)?;
    if kind.namespaced() && path.namespace.is_empty() {
        if !path.name.is_empty() {
            return Err(StatusError::no_such_resource());
        }
        if !matches!(verb, Verb::List | Verb::Watch) {
            return Err(StatusError::method_not_allowed());
        }
    }
    if kind.is_virtual && verb == Verb::Create {
        exchange.form.accepted = accept::without_tables(head.text(header::ACCEPT))?;
    }
    let mut request = Request::new(
        path.target(),
        user.clone(),
        verb,
        kind.clone(),
        route.query.options.clone(),
    );
    request.rest = path.rest.clone().into_owned();
    request.traceparent = head
        .headers
        .get("traceparent")
        .and_then(|value| value.to_str().ok())
        .map(str::to_owned);
    request.user_agent = head.text(header::USER_AGENT).to_owned();
    if let Some(handler) = gate.pipeline.handlers.connect(&kind, &path.subresource)
        && let Some(payload) = exchange.payload.take()
    {
        return Box::pin(connect(gate, handler, request, head, payload)).await;
    }
    if matches!(
        &head.method,
        &Method::POST | &Method::PUT | &Method::PATCH | &Method::DELETE
    ) {
        if let Some(payload) = &mut exchange.payload {
            request.body.bytes = body::read(head, payload).await?;
        }
        let content_type = head.text(header::CONTENT_TYPE);
        request.body.content_type = content_type
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_owned();
    }
    if head.method == Method::DELETE && !request.body.bytes.is_empty() {
        request.options.forget_delete_options();
    }
    match gate.execute(request).await {
        (Ok(response), _) => Ok(respond::respond(
            &kind,
            response,
            exchange.form,
            user,
            head,
            &mut exchange.payload,
        )
        .await),
        (Err(failure), warnings) => {
            exchange.warnings = warnings
                .into_iter()
                .chain(kind.deprecation.as_deref().map(str::to_owned))
                .collect();
            Err(failure)
        }
    }
}

/// Returns true if the API allows this verb and method at such a path. For example, an update needs
/// an object's name.
fn is_routed(verb: Verb, method: &Method, path: &ResourcePath<'_>) -> bool {
    match verb {
        _ if method == Method::HEAD => path.subresource == PROXY,
        Verb::Create => path.name.is_empty() || !path.subresource.is_empty(),
        Verb::Update | Verb::Patch => !path.name.is_empty(),
        _ => true,
    }
}

/// Serves a streaming subresource such as `exec` or `proxy`, which may upgrade the connection.
async fn connect(
    gate: &Gate,
    handler: &dyn Connect,
    request: Request,
    head: &Head,
    payload: Incoming,
) -> Result<Response, StatusError> {
    let is_session = streams::SESSIONS.contains(&request.subresource.as_str());
    // A WebSocket is opened by a GET, but a user with only read access must not run commands.
    if is_session && request.verb != Verb::Create {
        let create = RequestInfo {
            verb: "create",
            ..request.info()
        };
        gate.pipeline
            .authorize_request(&request.user, &create)
            .await?;
    }
    let may_upgrade = head.wants_websocket() || (is_session && head.wants_upgrade("SPDY/3.1"));
    let cluster = gate.pipeline.cluster();
    let connecting =
        async |converted, payload| handler.connect(&cluster, request, converted, payload).await;
    connect::call((head, payload), may_upgrade, connecting).await
}
