//! The REST door: HTTPS with HTTP/1.1 and HTTP/2, client certificates optional.

use std::{
    net::{SocketAddr, TcpListener},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use actix_http::{HttpService, Protocol};
use actix_server::{Server, ServerHandle};
use actix_service::{IntoServiceFactory, ServiceFactoryExt, map_config};
use actix_tls::accept::{TlsError, rustls_0_23::Acceptor};
use actix_web::{
    App, HttpRequest, HttpResponse,
    dev::{AppConfig, Extensions},
    http::{Method, header},
    web,
};
use keelson_objects::{openapi::Documents, status::StatusError};
use keelson_process::{Process, identity::Identity};
use socket2::{SockRef, TcpKeepalive};

use super::{
    accept, aggregated, body,
    connection::{Connection, Line, TlsStream},
    discovery::{Discovery, header_text},
    health, impersonation, openapi, openid, path, query,
    respond::{self, Form},
    views,
};
use crate::{
    aggregation::{Remote, Remotes},
    authentication::{Authenticator, Credentials, User},
    cluster::Cluster,
    pipeline::{Body, Pipeline, Request, refused},
    registry::{Action, Derived, Verb},
    streams::{self, websocket},
};

/// As TLS names it (RFC 9113, section 3.2).
const HTTP_2: &[u8] = b"h2";
/// Connections at once, of each worker.
const CONNECTIONS: usize = 20_000;
/// Connections that wait to be accepted: all clients come at once after a restart.
const BACKLOG: i32 = 1024;
/// The version of the API that is served.
const KUBERNETES: &str = "v1.36.0";
/// What is read of a body that nobody wants, so that the connection can go on.
const UNREAD: usize = 256 * 1024;
const KEEP_ALIVE: Duration = Duration::from_secs(180);
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// So long a connection that ends may take to bring its last bytes.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A client whose machine is gone is found out by the kernel's probes, after as many as it sends. Upstream's server asks every
/// three minutes; here a watch that nobody hears takes one of a limited number of places meanwhile.
const PROBE_EVERY: Duration = Duration::from_secs(15);

/// The subresource that takes all methods, and answers in any form.
const PROXY: &str = "proxy";

/// What every worker shares.
struct Door {
    pipeline: Arc<Pipeline>,
    remotes: Remotes,
    discovery: Derived<Discovery>,
    documents: Derived<Documents>,
    process: Process,
    version: bytes::Bytes,
}

/// The user of a connection's client certificate, worked out when it was accepted.
struct CertificateUser(Arc<User>);

/// Binds and serves in the background. The handle stops it.
pub fn serve(
    address: SocketAddr,
    mut tls: rustls::ServerConfig,
    pipeline: Arc<Pipeline>,
    process: Process,
    workers: usize,
) -> std::io::Result<(SocketAddr, ServerHandle)> {
    tls.alpn_protocols = vec![HTTP_2.to_vec(), b"http/1.1".to_vec()];
    let settings = &pipeline.settings;
    let address_of_server = format!("{}:{}", settings.advertise_address, settings.secure_port);
    let discovery = Derived::new(move |kinds, _| Discovery::new(kinds, &address_of_server));
    let git_version = format!("{KUBERNETES}+keelson-{}", process.version);
    let version = version_document(&git_version);
    let documents = Derived::new(move |kinds, last| openapi::documents(kinds, &git_version, last));
    let door = web::Data::new(Door { pipeline, remotes: Remotes::default(), discovery, documents, process, version });
    let mut builder =
        Server::build().workers(workers).max_concurrent_connections(CONNECTIONS).disable_signals().shutdown_timeout(2);
    let stopping = builder.graceful_shutdown_signal();
    let acceptor = Acceptor::new(tls);
    let listener = TcpListener::bind(address)?;
    // Adjusts what bind has begun (listen(2)).
    SockRef::from(&listener).listen(BACKLOG)?;
    let bound = listener.local_addr()?;
    builder = builder.listen("rest", listener, move || {
        let app = App::new().app_data(door.clone()).default_service(web::to(handle));
        let app = app.into_factory().map_err(|error: actix_web::Error| error.error_response());
        let stopping = stopping.clone();
        let http = HttpService::<Connection, _, _, _, _>::build()
            .keep_alive(KEEP_ALIVE)
            .client_request_timeout(HEADER_TIMEOUT)
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            // Who sends no more has gone, as for upstream's server.
            .h1_allow_half_closed(false)
            .graceful_shutdown_signal(move || {
                let stopping = stopping.clone();
                async move { stopping.notified().await }
            })
            .on_connect_ext(welcome)
            .finish(map_config(app, |()| AppConfig::default()));
        let accepted = acceptor.clone().map_init_err(|_| ()).map_err(TlsError::into_service_error);
        accepted.and_then(|stream| async { Ok(connected(stream)) }).and_then(http.map_err(TlsError::Service))
    })?;
    let running = builder.run();
    let handle = running.handle();
    tokio::spawn(running);
    Ok((bound, handle))
}

/// A connection whose handshake is done, as the HTTP server takes it.
fn connected(stream: TlsStream) -> (Connection, Protocol, Option<SocketAddr>) {
    let (socket, session) = stream.get_ref();
    let protocol = if session.alpn_protocol() == Some(HTTP_2) { Protocol::Http2 } else { Protocol::Http1 };
    let probes = TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY);
    let set = socket.set_nodelay(true).and_then(|()| SockRef::from(socket).set_tcp_keepalive(&probes));
    if let Err(error) = set {
        tracing::debug!(%error, "a connection's options cannot be set");
    }
    let peer = socket.peer_addr().ok();
    (Connection::new(stream), protocol, peer)
}

fn welcome(connection: &Connection, extensions: &mut Extensions) {
    extensions.insert(connection.line());
    let identity = connection.with_stream(|stream| {
        let [certificate, ..] = stream.get_ref().1.peer_certificates()? else { return None };
        Identity::of_certificate(certificate)
    });
    if let Some(identity) = identity {
        extensions.insert(CertificateUser(Authenticator::certificate_user(identity)));
    }
}

async fn handle(http: HttpRequest, payload: web::Payload, door: web::Data<Door>) -> HttpResponse {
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
    let certificate = http.conn_data::<CertificateUser>().map(|user| &user.0);
    let scheme = header_text(http, header::AUTHORIZATION).split_once(' ');
    let bearer = scheme.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer")).map(|(_, token)| token.trim());
    let among_protocols = if bearer.is_none() && websocket::is_wanted(http) { websocket::bearer(http) } else { None };
    let bearer = bearer.or(among_protocols.as_deref());
    let pipeline = &door.pipeline;
    let credentials = Credentials { certificate, bearer };
    let sender = pipeline
        .authenticator
        .authenticate(credentials, &pipeline.registry, &pipeline.cache, &pipeline.store)
        .await
        .ok_or_else(|| StatusError::unauthorized(""))?;
    let Some((user, asked)) = impersonation::of_headers(http.headers()).map_err(StatusError::internal)? else {
        return Ok(sender);
    };
    for asked in &asked {
        pipeline.permit(&asked.attributes(&sender))?;
    }
    Ok(Arc::new(user))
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
        pipeline.authorize_verb(&request, request.verb).await?;
        if streams::SESSIONS.contains(&request.subresource.as_str()) {
            // A WebSocket is opened by a GET, but who may only read may not run commands.
            pipeline.authorize_verb(&request, Verb::Create).await?;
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
