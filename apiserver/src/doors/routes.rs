//! The requests of the REST listener.

use std::{pin::pin, sync::Arc};

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, header},
    web,
};
use keelson_objects::{openapi::Documents, status::StatusError};
use keelson_process::Process;

use super::{
    accept, aggregated, body,
    connection::Line,
    credentials,
    discovery::{Discovery, header_text},
    gate::Gate,
    health, impersonation, openapi, openid, path, query,
    respond::{self, Form},
    views,
};
use crate::{
    aggregation::{Remote, Remotes},
    authentication::User,
    cluster::Cluster,
    pipeline::{Body, Pipeline, Request, refused},
    registry::{Action, Derived, Verb},
    request_info::RequestInfo,
    streams,
};

/// The version of the API that is served.
const KUBERNETES: &str = "v1.36.0";
/// What is read of a body that nobody wants, so that the connection can go on.
const UNREAD: usize = 256 * 1024;

/// The subresource that takes all methods, and answers in any form.
const PROXY: &str = "proxy";

/// What every worker shares.
pub(super) struct Door {
    pipeline: Arc<Pipeline>,
    remotes: Remotes,
    discovery: Derived<Discovery>,
    documents: Derived<Documents>,
    process: Process,
    version: bytes::Bytes,
}

impl Door {
    pub fn new(gate: Arc<Gate>, process: Process) -> Door {
        let pipeline = gate.pipeline.clone();
        let settings = &pipeline.settings;
        let address_of_server = format!("{}:{}", settings.advertise_address, settings.secure_port);
        let discovery = Derived::new(move |kinds, _| Discovery::new(kinds, &address_of_server));
        let git_version = format!("{KUBERNETES}+keelson-{}", process.version);
        let version = version_document(&git_version);
        let documents = Derived::new(move |kinds, last| openapi::documents(kinds, &git_version, last));
        Door { pipeline, remotes: Remotes::default(), discovery, documents, process, version }
    }
}

pub(super) async fn handle(http: HttpRequest, payload: web::Payload, door: web::Data<Door>) -> HttpResponse {
    if let Some((group, version)) = aggregated::group_version(http.path()) {
        let cluster = door.pipeline.cluster();
        if let Some(remote) = door.remotes.find(&cluster, group, version) {
            return elsewhere(&cluster, &remote, &http, payload, &door).await;
        }
    }
    match path::parse(http.path()) {
        Some(_) => resource(http, payload, &door).await,
        None => other(&http, &door).await,
    }
}

/// A request that another API server answers, if this one lets it pass.
async fn elsewhere(
    cluster: &Cluster,
    remote: &Remote,
    http: &HttpRequest,
    payload: web::Payload,
    door: &Door,
) -> HttpResponse {
    let user = match authenticate(http, door).await {
        Ok(user) => user,
        Err(failure) => return respond::error(&failure, Form::PLAIN),
    };
    match aggregated::authorize(&door.pipeline, &user, http) {
        Ok(()) => aggregated::pass(cluster, remote, &user, http, payload).await,
        Err(failure) => respond::error(&failure, Form::PLAIN),
    }
}

async fn authenticate(http: &HttpRequest, door: &Door) -> Result<Arc<User>, StatusError> {
    let sender = credentials::of_request(http, &door.pipeline).await?;
    let target = path::parse(http.path());
    let query = query::parse(http.query_string()).unwrap_or_default();
    let info = match &target {
        Some(target) => RequestInfo {
            verb: verb_of(http.method(), target, &query).map_or("", Verb::name),
            group: &target.group,
            version: &target.version,
            resource: &target.resource,
            subresource: &target.subresource,
            namespace: &target.namespace,
            name: target.name.clone(),
            ..RequestInfo::default()
        },
        None => RequestInfo::of_path("get", http.path()),
    };
    let impersonated = impersonation::apply(&door.pipeline, &sender, http.headers(), &info).await?;
    Ok(impersonated.map_or(sender, |impersonated| impersonated.user))
}

fn form(http: &HttpRequest, query: &query::Query) -> Result<Form, StatusError> {
    let accepted = accept::negotiate(header_text(http, header::ACCEPT))?;
    let include = views::include_object(&query.include_object)?;
    let agent = header_text(http, header::USER_AGENT);
    let by_hand = ["curl", "Wget", "Mozilla/5.0"].iter().any(|browser| agent.starts_with(browser));
    let gzip = header_text(http, header::ACCEPT_ENCODING).split(',').any(|coding| coding.trim().starts_with("gzip"));
    let asked = http.query_string().contains("pretty=");
    Ok(Form { accepted, include, pretty: query.pretty || (by_hand && !asked), gzip })
}

async fn resource(http: HttpRequest, payload: web::Payload, door: &Door) -> HttpResponse {
    let mut payload = Some(payload);
    // What follows a request for another protocol is not its body, and has no end.
    let has_body = !http.headers().contains_key(header::UPGRADE);
    let is_proxied = path::parse(http.path()).is_some_and(|target| target.subresource == PROXY);
    let asked = match is_proxied {
        // Whatever is asked for is asked of another server.
        true => Ok((Form::PLAIN, query::Query::default())),
        false => query::parse(http.query_string()).and_then(|query| Ok((form(&http, &query)?, query))),
    };
    let (form, result) = match asked {
        Ok((form, query)) => (form, try_resource(http, &mut payload, door, query, form).await),
        Err(failure) => (Form::PLAIN, Err(failure)),
    };
    match result {
        Ok(response) => response,
        Err(failure) => {
            if let Some(payload) = payload.as_mut().filter(|_| has_body) {
                body::drain(payload, UNREAD).await;
            }
            respond::error(&failure, form)
        }
    }
}

async fn try_resource(
    http: HttpRequest,
    payload: &mut Option<web::Payload>,
    door: &Door,
    query: query::Query,
    mut form: Form,
) -> Result<HttpResponse, StatusError> {
    let user = authenticate(&http, door).await?;
    let pipeline = &door.pipeline;
    let Some(target) = path::parse(http.path()) else { return Ok(not_found()) };
    let Some(kind) = pipeline.find_kind(&target.group, &target.version, &target.resource).await else {
        aggregated::authorize(pipeline, &user, &http)?;
        let kinds = pipeline.registry.present();
        let mut built_in = kinds.iter().filter(|kind| kind.form.is_none());
        let is_served = built_in.any(|kind| kind.group == target.group && kind.version == target.version);
        return if is_served { Err(StatusError::no_such_resource()) } else { Ok(not_found()) };
    };
    if !kind.namespaced() && !target.namespace.is_empty() {
        return Ok(not_found());
    }
    let verb = verb_of(http.method(), &target, &query)?;
    if kind.namespaced() && target.namespace.is_empty() {
        if !target.name.is_empty() {
            return Err(StatusError::no_such_resource());
        }
        if !matches!(verb, Verb::List | Verb::Watch) {
            return Err(StatusError::method_not_allowed());
        }
    }
    if kind.answered_by.is_some() && verb == Verb::Create {
        form.accepted = accept::without_tables(header_text(&http, header::ACCEPT))?;
    }
    let connect = match kind.find_subresource(&target.subresource).map(|subresource| &subresource.action) {
        Some(Action::Connect(connect)) => Some(connect.clone()),
        _ => None,
    };
    let mut request = Request {
        user,
        verb,
        namespace: target.namespace.into_owned(),
        name: target.name.into_owned(),
        subresource: target.subresource.into_owned(),
        rest: target.rest.into_owned(),
        kind: kind.clone(),
        options: query.options,
        body: Body::default(),
        guard: None,
        traceparent: http.headers().get("traceparent").and_then(|value| value.to_str().ok()).map(str::to_owned),
        user_agent: header_text(&http, header::USER_AGENT).to_owned(),
    };
    if let Some(connect) = connect
        && let Some(mut payload) = payload.take()
    {
        pipeline.authorize_request(&request.user, &RequestInfo::of(&request)).await?;
        if streams::SESSIONS.contains(&request.subresource.as_str()) {
            // A WebSocket is opened by a GET, but who may only read may not run commands.
            pipeline
                .authorize_request(&request.user, &RequestInfo { verb: "create", ..RequestInfo::of(&request) })
                .await?;
            if let Some(line) = Line::of(&http).filter(|_| streams::wants_spdy(&http)) {
                payload = line.take_input(&http).map_err(StatusError::internal)?;
            }
        }
        return connect.connect(&pipeline.cluster(), request, http, payload).await;
    }
    if matches!(http.method(), &Method::POST | &Method::PUT | &Method::PATCH | &Method::DELETE) {
        let length = header_text(&http, header::CONTENT_LENGTH).parse().ok();
        if let Some(payload) = payload {
            request.body.bytes = body::read(payload, length).await?;
        }
        let content_type = header_text(&http, header::CONTENT_TYPE);
        request.body.content_type = content_type.split(';').next().unwrap_or_default().trim().to_owned();
    }
    if http.method() == Method::DELETE && !request.body.bytes.is_empty() {
        request.options.forget_delete_options();
    }
    let (answer, mut warnings) = refused::gather(pin!(pipeline.handle(request))).await;
    match answer {
        Ok(answer) => Ok(respond::answer(&kind, answer, form, &http, payload.take())),
        Err(failure) if warnings.is_empty() && kind.deprecation.is_none() => Err(failure),
        Err(failure) => {
            warnings.extend(kind.deprecation.as_deref().map(str::to_owned));
            Ok(respond::refusal(&failure, &warnings, form))
        }
    }
}

fn verb_of(method: &Method, target: &path::ResourcePath<'_>, query: &query::Query) -> Result<Verb, StatusError> {
    let named = !target.name.is_empty();
    Ok(match *method {
        Method::HEAD | Method::OPTIONS if target.subresource == PROXY => Verb::Get,
        Method::GET if target.subresource.is_empty() && ((query.watch && !named) || target.watch) => Verb::Watch,
        Method::GET if named => Verb::Get,
        Method::GET => Verb::List,
        Method::POST if !named || !target.subresource.is_empty() => Verb::Create,
        Method::PUT if named => Verb::Update,
        Method::PATCH if named => Verb::Patch,
        Method::DELETE if named => Verb::Delete,
        Method::DELETE => Verb::DeleteCollection,
        _ => return Err(StatusError::method_not_allowed()),
    })
}

fn not_found() -> HttpResponse {
    HttpResponse::NotFound()
        .insert_header((header::CONTENT_TYPE, "text/plain; charset=utf-8"))
        .body("404 page not found\n")
}

/// Paths that are no resources: health, version, discovery, schemas, metrics.
async fn other(http: &HttpRequest, door: &Door) -> HttpResponse {
    let path = http.path();
    let user = match authenticate(http, door).await {
        Ok(user) => user,
        Err(failure) => return respond::error(&failure, Form::PLAIN),
    };
    let method = http.method().as_str().to_ascii_lowercase();
    if let Err(failure) = door.pipeline.authorize_path(&user, &method, path) {
        return respond::error(&failure, Form::PLAIN);
    }
    if !matches!(http.method(), &Method::GET | &Method::HEAD) {
        return respond::error(&StatusError::method_not_allowed(), Form::PLAIN);
    }
    match path.trim_end_matches('/') {
        "" => paths(door),
        "/version" => HttpResponse::Ok().content_type("application/json").body(door.version.clone()),
        "/metrics" => HttpResponse::Ok()
            .content_type("application/openmetrics-text; version=1.0.0; charset=utf-8")
            .body(door.process.metrics.text()),
        _ if let Some(response) = health::respond(http, &door.process.health) => response,
        path if let Some(response) = openid::respond(path, &door.pipeline) => response,
        _ => {
            door.pipeline.kinds_settled().await;
            match door.discovery.of(&door.pipeline.registry).respond(http) {
                Some(response) => response,
                None => {
                    let documents = door.documents.of(&door.pipeline.registry);
                    openapi::respond(http, &documents).await.unwrap_or_else(not_found)
                }
            }
        }
    }
}

fn paths(door: &Door) -> HttpResponse {
    let mut paths: Vec<String> =
        ["/api", "/apis", "/healthz", "/livez", "/metrics", "/openapi/v2", "/openapi/v3", "/readyz", "/version"]
            .iter()
            .chain(&[openid::CONFIGURATION, openid::KEYS])
            .map(|path| (*path).to_owned())
            .collect();
    for kind in door.pipeline.registry.present().iter() {
        let root = if kind.group.is_empty() { "/api" } else { "/apis" };
        paths.push(format!("{root}/{}", kind.api_version()));
    }
    paths.sort();
    paths.dedup();
    HttpResponse::Ok().json(serde_json::json!({ "paths": paths }))
}

fn version_document(git_version: &str) -> bytes::Bytes {
    let document = serde_json::json!({
        "major": "1",
        "minor": "36",
        "emulationMajor": "1",
        "emulationMinor": "36",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "35",
        "gitVersion": git_version,
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
    });
    serde_json::to_vec_pretty(&document).expect("a JSON value always serializes").into()
}
