//! A request of the REST port, from its head to its response: who sends it, the [`Gate`], and then whoever serves its path.

use std::{borrow::Cow, pin::pin, sync::Arc};

use actix_web::body::{BodySize, MessageBody};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::{HttpRequest, HttpResponse, http::Method, web};
use keelson_objects::status::StatusError;
use keelson_process::Process;

use super::{
    accept, aggregated, body,
    connection::Line,
    credentials,
    discovery::header_text,
    gate::{Gate, Load, Passage},
    impersonation, keelson, origin,
    pages::{Pages, not_found},
    past,
    path::{self, ResourcePath},
    query::{self, Query},
    respond::{self, Form},
    sending, views,
};
use crate::{
    aggregation::{Remote, Remotes},
    authentication::User,
    caller,
    pipeline::{BODY_LIMIT, Options, Request},
    registry::{Action, Connect, Verb},
    request_info::RequestInfo,
    streams,
};

/// The subresource that takes all methods, and responds in any form.
const PROXY: &str = "proxy";
const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
/// A read with a larger response gets 429 if its tenant has too much unread already.
const LARGE_RESPONSE: u64 = 1 << 20;

/// What every worker shares.
pub(super) struct Door {
    gate: Arc<Gate>,
    remotes: Remotes,
    pages: Pages,
}

impl Door {
    pub fn new(gate: Arc<Gate>, process: Process) -> Door {
        Door { pages: Pages::new(gate.clone(), process), gate, remotes: Remotes::default() }
    }
}

/// What the head of a request says. Authorization and execution both read it from here.
struct Route<'a> {
    http: &'a HttpRequest,
    /// None: the path is no resource's.
    path: Option<ResourcePath<'a>>,
    verb: Cow<'static, str>,
    query: Query,
    /// The extension API server that serves the path.
    remote: Option<Arc<Remote>>,
    /// The moment that is asked about, if it is not the present. The request is authorized as one about the present.
    moment: Option<&'a str>,
}

/// What a request comes to have on its way, and its response needs whether it fails or not.
struct Exchange {
    /// Until somebody takes it over.
    payload: Option<web::Payload>,
    form: Form,
    /// What is wrong with its query or its Accept header.
    problem: Option<StatusError>,
    /// Of a request that fails.
    warnings: Vec<String>,
}

pub(super) async fn handle(http: HttpRequest, payload: web::Payload, door: web::Data<Door>) -> HttpResponse {
    let (gate, mut passage) = (&door.gate, Passage::begin());
    let route = Route::of(&http, &door);
    let (info, audit_id) = (route.info(), origin::audit_id(&http));
    let (form, problem) = route.form().map_or_else(|problem| (Form::PLAIN, Some(problem)), |form| (form, None));
    let mut exchange = Exchange { payload: Some(payload), form, problem, warnings: Vec::new() };
    let user = identify(&http, gate, &mut passage, &info, &audit_id).await;
    let outcome = match &user {
        Ok(user) => {
            gate.pass(&mut passage, (user, &info), route.load(), pin!(serve(&door, &route, user, &mut exchange))).await
        }
        Err(failure) => Err(failure.clone()),
    };
    let mut response = match outcome {
        Ok(response) => response,
        Err(failure) => {
            passage.record.iter().for_each(|record| record.failed(&failure));
            // What follows a request for another protocol is not its body, and has no end.
            if let Some(payload) = exchange.payload.as_mut().filter(|_| !http.headers().contains_key(header::UPGRADE)) {
                body::drain(payload, &failure).await;
            }
            respond::refusal(&failure, &exchange.warnings, exchange.form)
        }
    };
    let headers = response.headers_mut();
    headers.insert(origin::AUDIT_ID, audit_id);
    if let Some(schema) = &passage.schema {
        headers.insert(FLOW_SCHEMA, schema.uid.clone());
        headers.insert(PRIORITY_LEVEL, schema.level_uid.clone());
    }
    passage.measurement.is_dry_run = route.query.options.dry_run;
    passage.measurement.is_apply =
        info.verb == "patch" && header_text(&http, header::CONTENT_TYPE).starts_with(crate::request::APPLY);
    if let BodySize::Sized(bytes) = response.body().size() {
        passage.measurement.response_bytes = Some(bytes);
    }
    gate.respond(&mut passage, &info, response.status().as_u16());
    match user {
        Ok(user) => sending::paced(response, passage, &gate.tenants, user),
        Err(_) => response,
    }
}

/// The user that the request is authorized as.
async fn identify(
    http: &HttpRequest,
    gate: &Gate,
    passage: &mut Passage,
    info: &RequestInfo<'_>,
    audit_id: &HeaderValue,
) -> Result<Arc<User>, StatusError> {
    let origin = || origin::of(http, audit_id);
    let sender = credentials::of_request(http, &gate.pipeline).await;
    let sender = sender.inspect_err(|_| gate.turn_away(info, origin, origin::failed_authentication(http)))?;
    gate.receive(passage, &sender, info, origin).await?;
    let Some(impersonated) = impersonation::apply(&gate.pipeline, &sender, http.headers(), info).await? else {
        return Ok(sender);
    };
    passage.record.iter().for_each(|record| record.impersonating(&impersonated.user, impersonated.constraint));
    Ok(impersonated.user)
}

impl<'a> Route<'a> {
    fn of(http: &'a HttpRequest, door: &Door) -> Route<'a> {
        let remote = aggregated::group_version(http.path())
            .and_then(|(group, version)| door.remotes.find(&door.gate.pipeline.cluster(), group, version));
        let (moment, path) = past::split(http.path());
        let path = path::parse(path);
        let query = match &path {
            Some(path) if path.subresource == PROXY => Query::default(),
            Some(_) if remote.is_none() => query::parse(http.query_string()),
            // The options are for somebody else to read, who may read a selector differently: it gives no rights here.
            _ => {
                let problem = query::timeout_problem(http.query_string());
                Query { options: Options::default(), problem, ..query::parse(http.query_string()) }
            }
        };
        let verb = match (&path, http.method()) {
            (Some(path), method) => verb_of(method, path, &query).map_or("", Verb::name).into(),
            (None, &Method::GET) => "get".into(),
            (None, method) => method.as_str().to_ascii_lowercase().into(),
        };
        Route { http, path, verb, query, remote, moment }
    }

    fn info(&self) -> RequestInfo<'_> {
        match &self.path {
            Some(path) => RequestInfo::new(&self.verb, path.target(), &self.query.options),
            None => RequestInfo::of_path(&self.verb, self.http.path()),
        }
    }

    fn content_length(&self) -> Option<usize> {
        header_text(self.http, header::CONTENT_LENGTH).parse().ok()
    }

    fn load(&self) -> Load {
        // A body of unknown length may be as large as any.
        let unknown = if matches!(&*self.verb, "create" | "update" | "patch") { BODY_LIMIT } else { 0 };
        let body_bytes = self.content_length().unwrap_or(unknown).min(BODY_LIMIT);
        Load { body_bytes, page: self.query.options.limit, timeout: self.query.timeout }
    }

    fn form(&self) -> Result<Form, StatusError> {
        let Route { http, query, .. } = self;
        query.problem.clone().map_or(Ok(()), Err)?;
        if self.remote.is_some() || self.path.as_ref().is_none_or(|path| path.subresource == PROXY) {
            return Ok(Form::PLAIN);
        }
        let accepted = accept::negotiate(header_text(http, header::ACCEPT))?;
        let include = views::include_object(&query.include_object)?;
        let agent = header_text(http, header::USER_AGENT);
        let by_hand = ["curl", "Wget", "Mozilla/5.0"].iter().any(|browser| agent.starts_with(browser));
        let gzip =
            header_text(http, header::ACCEPT_ENCODING).split(',').any(|coding| coding.trim().starts_with("gzip"));
        let asked = http.query_string().contains("pretty=");
        Ok(Form { accepted, include, pretty: query.pretty || (by_hand && !asked), gzip })
    }
}

fn verb_of(method: &Method, path: &ResourcePath<'_>, query: &Query) -> Option<Verb> {
    let named = !path.name.is_empty();
    Some(match *method {
        Method::OPTIONS if path.subresource == PROXY => Verb::Get,
        Method::GET | Method::HEAD if path.subresource.is_empty() && (path.watch || (query.watch && !named)) => {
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

/// A request that is authorized.
async fn serve(
    door: &Door,
    route: &Route<'_>,
    user: &Arc<User>,
    exchange: &mut Exchange,
) -> Result<HttpResponse, StatusError> {
    let http = route.http;
    exchange.problem.take().map_or(Ok(()), Err)?;
    let response = match (&route.remote, &route.path) {
        _ if route.moment.is_some() => {
            let (path, verb, options) = (route.path.as_ref(), &*route.verb, &route.query.options);
            let read = past::Read { http, path, verb, options, form: exchange.form };
            Box::pin(past::respond(&door.gate, user, read, &mut exchange.payload)).await?
        }
        (Some(_), _) if !path::is_unambiguous(http.path()) => return Ok(not_found()),
        (Some(remote), _) => {
            let payload = exchange.payload.take().ok_or_else(|| StatusError::internal("the body was taken"))?;
            return Ok(Box::pin(aggregated::pass(&door.gate.pipeline.cluster(), remote, user, http, payload)).await);
        }
        (None, Some(path)) => resource(&door.gate, route, path, user, exchange).await?,
        (None, None) if http.path().starts_with(caller::PREFIX) => {
            Box::pin(keelson::respond(&door.gate, user, http, &mut exchange.payload)).await?
        }
        (None, None) => return door.pages.respond(http).await,
    };
    if http.method() == Method::GET && matches!(response.body().size(), BodySize::Sized(LARGE_RESPONSE..)) {
        door.gate.tenants.buffer_response(user, 0)?;
    }
    Ok(response)
}

async fn resource(
    gate: &Gate,
    route: &Route<'_>,
    path: &ResourcePath<'_>,
    user: &Arc<User>,
    exchange: &mut Exchange,
) -> Result<HttpResponse, StatusError> {
    let (pipeline, http) = (&gate.pipeline, route.http);
    let Some(kind) = pipeline.find_kind(&path.group, &path.version, &path.resource).await else {
        let kinds = pipeline.registry.present();
        let mut built_in = kinds.iter().filter(|kind| kind.form.is_none());
        let is_served = built_in.any(|kind| kind.group == path.group && kind.version == path.version);
        return if is_served { Err(StatusError::no_such_resource()) } else { Ok(not_found()) };
    };
    if !kind.namespaced() && !path.namespace.is_empty() {
        return Ok(not_found());
    }
    let verb = Verb::named(&route.verb).filter(|verb| is_routed(*verb, http.method(), path));
    let verb = verb.ok_or_else(StatusError::method_not_allowed)?;
    if kind.namespaced() && path.namespace.is_empty() {
        if !path.name.is_empty() {
            return Err(StatusError::no_such_resource());
        }
        if !matches!(verb, Verb::List | Verb::Watch) {
            return Err(StatusError::method_not_allowed());
        }
    }
    if kind.answered_by.is_some() && verb == Verb::Create {
        exchange.form.accepted = accept::without_tables(header_text(http, header::ACCEPT))?;
    }
    let mut request = path.target().request(user.clone(), verb, kind.clone(), route.query.options.clone());
    request.rest = path.rest.clone().into_owned();
    request.traceparent = http.headers().get("traceparent").and_then(|value| value.to_str().ok()).map(str::to_owned);
    request.user_agent = header_text(http, header::USER_AGENT).to_owned();
    if let Some(Action::Connect(handler)) =
        kind.find_subresource(&path.subresource).map(|subresource| &subresource.action)
        && let Some(payload) = exchange.payload.take()
    {
        return Box::pin(connect(gate, handler.as_ref(), request, http, payload)).await;
    }
    if matches!(http.method(), &Method::POST | &Method::PUT | &Method::PATCH | &Method::DELETE) {
        if let Some(payload) = &mut exchange.payload {
            request.body.bytes = body::read(payload, route.content_length()).await?;
        }
        let content_type = header_text(http, header::CONTENT_TYPE);
        request.body.content_type = content_type.split(';').next().unwrap_or_default().trim().to_owned();
    }
    if http.method() == Method::DELETE && !request.body.bytes.is_empty() {
        request.options.forget_delete_options();
    }
    match gate.execute(request).await {
        (Ok(answer), _) => Ok(respond::answer(&kind, answer, exchange.form, http, exchange.payload.take()).await),
        (Err(failure), warnings) => {
            exchange.warnings = warnings.into_iter().chain(kind.deprecation.as_deref().map(str::to_owned)).collect();
            Err(failure)
        }
    }
}

/// Whether the API has this method at such a path.
fn is_routed(verb: Verb, method: &Method, path: &ResourcePath<'_>) -> bool {
    match verb {
        _ if method == Method::HEAD => path.subresource == PROXY,
        Verb::Create => path.name.is_empty() || !path.subresource.is_empty(),
        Verb::Update | Verb::Patch => !path.name.is_empty(),
        _ => true,
    }
}

async fn connect(
    gate: &Gate,
    handler: &dyn Connect,
    request: Request,
    http: &HttpRequest,
    mut payload: web::Payload,
) -> Result<HttpResponse, StatusError> {
    if streams::SESSIONS.contains(&request.subresource.as_str()) {
        // A WebSocket is opened by a GET, but who may only read may not run commands.
        if request.verb != Verb::Create {
            let create = RequestInfo { verb: "create", ..RequestInfo::of(&request) };
            gate.pipeline.authorize_request(&request.user, &create).await?;
        }
        if let Some(line) = Line::of(http).filter(|_| streams::wants_spdy(http)) {
            payload = line.take_input(http).map_err(StatusError::internal)?;
        }
    }
    handler.connect(&gate.pipeline.cluster(), request, http.clone(), payload).await
}
