//! The way of one request: check it, find its rule, apply the rule, and send it on.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Body as _;
use hyper::body::Incoming;
use keelson_routing::meta::Kind;
use keelson_routing::path::Path;
use keelson_routing::rule::{Filters, Redirect, Rule};

use super::backend::Backend;
use super::body::{Content, Download, Upload};
use super::choose;
use super::forward::{self, Failure, Outgoing};
use super::headers::{self, Client};
use super::peer::{Peer, Record};

const CHALLENGES: &str = "/.well-known/acme-challenge/";
const BAD_PATH: Failure = Failure(StatusCode::BAD_REQUEST, "the path is ambiguous");
const NOT_FOUND: Failure = Failure(StatusCode::NOT_FOUND, "no route has this host and path");

pub async fn respond(request: Request<Incoming>, mut record: Record) -> Response<Download> {
    // In HTTP/2 hyper would send the body of a response to HEAD, and clients take that for a protocol error.
    let omits_body = request.method() == Method::HEAD && request.version() == http::Version::HTTP_2;
    let mut response = handle(request, &mut record).await.unwrap_or_else(|Failure(status, why)| {
        record.exchange.error = Some(why);
        text(status, format!("{status}: {why}\n"))
    });
    if omits_body && let Content::Text(text) = response.body_mut() {
        text.clear();
    }
    record.exchange.status = Some(response.status());
    response.map(|content| Download::new(content, record))
}

fn text(status: StatusCode, text: String) -> Response<Content> {
    let mut response = Response::new(Content::Text(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

fn redirect(status: StatusCode, location: impl TryInto<HeaderValue>) -> Result<Response<Content>, Failure> {
    let mut response = Response::new(Content::Text(Bytes::new()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::LOCATION, location.try_into().map_err(|_| BAD_PATH)?);
    Ok(response)
}

/// What a request asks for, once it is known to be well formed.
struct Asked<'a> {
    peer: &'a Peer,
    client: Client,
    host: &'a str,
    path: Path<'a>,
    query: Option<&'a str>,
}

async fn handle(request: Request<Incoming>, record: &mut Record) -> Result<Response<Content>, Failure> {
    let (peer, (mut parts, body)) = (record.peer.clone(), request.into_parts());
    check_framing(&parts)?;
    let bad_host = Failure(StatusCode::BAD_REQUEST, "a request needs exactly one valid Host");
    let authority = headers::authority(&parts, &peer).ok_or(bad_host)?;
    record.exchange.authority = Some(authority.clone());
    let (host, uri) = (headers::host(&authority).ok_or(bad_host)?, parts.uri.clone());
    let (client, path) = (headers::client(&parts.headers, &peer), Path::read(uri.path()).ok_or(BAD_PATH)?);
    record.exchange.client = client.address;
    if let Some(token) = path.matched.strip_prefix(CHALLENGES)
        && let Some(proof) = peer.server.secrets.load().challenges.get(token)
    {
        return Ok(text(StatusCode::OK, proof.clone()));
    }
    let asked = Asked { peer: &peer, client, host: &host, path, query: uri.query() };
    let Routed { rule, redirects_to_https, backend, backend_filters } = route(&asked, &parts).ok_or(NOT_FOUND)?;
    record.exchange.origin = Some(rule.origin.clone());
    let settings = &rule.settings;
    if let Some(response) = intercept(&asked, &rule, redirects_to_https, &mut parts).await? {
        return Ok(response);
    }
    if settings.max_body_bytes.is_some_and(|limit| body.size_hint().lower() > limit) {
        return Err(forward::TOO_LARGE);
    }
    let all_filters = || [Some(&settings.filters), backend_filters.as_deref()].into_iter().flatten();
    let mut response = if let Some(wanted) = all_filters().find_map(|filters| filters.redirect.as_ref()) {
        asked.redirect(wanted, &rule)?
    } else {
        // Gateway API wants 500 for a reference that leads nowhere, and gRPC's UNAVAILABLE is 503.
        let is_http_route = rule.origin.kind == Kind::HttpRoute;
        let status = if is_http_route { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::SERVICE_UNAVAILABLE };
        let found = backend.and_then(|backend| Some((backend.protocol()?, backend)));
        let (protocol, backend) = found.ok_or(Failure(status, "the route has no valid backend"))?;
        let upgrade = headers::upgrade(&parts).filter(|_| !protocol.http2);
        headers::forward(&mut parts.headers, &peer, client, &authority);
        parts.uri = asked.uri(&uri, &rule, all_filters())?;
        for filters in all_filters() {
            if let Some(host) = &filters.host {
                parts.headers.insert(header::HOST, host.clone());
            }
            filters.request.iter().for_each(|edit| edit.apply(&mut parts.headers));
        }
        let body = Upload::new(body, settings.max_body_bytes);
        forward::send(Outgoing { parts, body, protocol, upgrade, client }, &backend, settings, record).await?
    };
    all_filters().flat_map(|filters| &filters.response).for_each(|edit| edit.apply(response.headers_mut()));
    Ok(response)
}

/// hyper has refused lengths that disagree. If there is a length beside `chunked`, it drops the length and closes afterwards.
fn check_framing(request: &Parts) -> Result<(), Failure> {
    if request.method == Method::CONNECT {
        return Err(Failure(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"));
    }
    let mut codings = request.headers.get_all(header::TRANSFER_ENCODING).iter();
    if codings.next().is_some_and(|first| !first.as_bytes().eq_ignore_ascii_case(b"chunked"))
        || codings.next().is_some()
    {
        return Err(Failure(StatusCode::NOT_IMPLEMENTED, "the only transfer coding is chunked"));
    }
    Ok(())
}

/// What a request keeps of the table, which may be replaced while it is served.
struct Routed {
    rule: Arc<Rule>,
    redirects_to_https: bool,
    backend: Option<Arc<Backend>>,
    backend_filters: Option<Arc<Filters>>,
}

fn route(asked: &Asked<'_>, request: &Parts) -> Option<Routed> {
    let (routes, destination) = (asked.peer.server.routes.load(), asked.peer.destination);
    let frontend = routes.table.frontends.get(&routes.table.site(destination.ip(), destination.port()))?;
    let entry = frontend.route(asked.host, &asked.path.matched, request).filter(|_| frontend.tls == asked.peer.tls)?;
    let chosen = choose(&entry.rule);
    Some(Routed {
        rule: entry.rule.clone(),
        // Another ACME client, such as cert-manager, may wait for the host's first certificate.
        redirects_to_https: entry.redirects_to_https && !asked.path.matched.starts_with(CHALLENGES),
        backend: chosen.and_then(|chosen| routes.backend(chosen.target.as_ref()?)).cloned(),
        backend_filters: chosen.and_then(|chosen| chosen.filters.clone()),
    })
}

/// The response to a request that its Ingress does not let through.
async fn intercept(
    asked: &Asked<'_>,
    rule: &Rule,
    redirects_to_https: bool,
    request: &mut Parts,
) -> Result<Option<Response<Content>>, Failure> {
    let settings = &rule.settings;
    let misconfigured = Failure(StatusCode::SERVICE_UNAVAILABLE, "the Ingress is misconfigured; see its events");
    if settings.closed {
        return Err(misconfigured);
    }
    if !headers::is_allowed(settings, asked.client.address) {
        return Err(Failure(StatusCode::FORBIDDEN, "this address is not allowed"));
    }
    if redirects_to_https && !asked.client.https {
        let location = format!("https://{}{}", asked.host, asked.with_query(&asked.path.sent));
        return redirect(StatusCode::PERMANENT_REDIRECT, location).map(Some);
    }
    if let Some(root) = settings.app_root.as_ref().filter(|root| asked.path.matched == "/" && *root != "/") {
        return redirect(StatusCode::FOUND, root.clone()).map(Some);
    }
    if let Some(auth) = &settings.basic_auth {
        let users = asked.peer.server.secrets.load().users.get(&auth.secret).cloned().ok_or(misconfigured)?;
        if !Box::pin(users.admit(request.headers.remove(header::AUTHORIZATION))).await {
            let mut response = text(StatusCode::UNAUTHORIZED, "401 Unauthorized\n".to_owned());
            response.headers_mut().insert(header::WWW_AUTHENTICATE, auth.challenge.clone());
            return Ok(Some(response));
        }
    }
    Ok(None)
}

impl Asked<'_> {
    fn with_query(&self, path: &str) -> String {
        match self.query {
            Some(query) => format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' }),
            None => path.to_owned(),
        }
    }

    /// The path and the query for the backend.
    fn uri<'f>(&self, original: &Uri, rule: &Rule, filters: impl Iterator<Item = &'f Filters>) -> Result<Uri, Failure> {
        let new = match (filters.filter_map(|filters| filters.path.as_ref()).last(), original.path_and_query()) {
            (Some(rewrite), _) => self.with_query(&rewrite.apply(&rule.matcher, &self.path).ok_or(BAD_PATH)?),
            (None, Some(same)) if self.path.sent == original.path() => return Ok(same.clone().into()),
            (None, _) => self.with_query(&self.path.sent),
        };
        new.try_into().map_err(|_| BAD_PATH)
    }

    fn redirect(&self, wanted: &Redirect, rule: &Rule) -> Result<Response<Content>, Failure> {
        match wanted {
            Redirect::To { code, url } => {
                redirect(*code, url.replace("$request_uri", &self.with_query(&self.path.sent)))
            }
            Redirect::Changed { code, https, host, port, path } => {
                let (scheme, usual) = if https.unwrap_or(self.client.https) { ("https", 443) } else { ("http", 80) };
                let is_same_port = https.is_none() && self.client.https == self.peer.tls;
                let port = port.unwrap_or(if is_same_port { self.peer.destination.port() } else { usual });
                let port = if port == usual { String::new() } else { format!(":{port}") };
                let path = match path {
                    Some(rewrite) => self.with_query(&rewrite.apply(&rule.matcher, &self.path).ok_or(BAD_PATH)?),
                    None => self.with_query(&self.path.sent),
                };
                redirect(*code, format!("{scheme}://{}{port}{path}", host.as_deref().unwrap_or(self.host)))
            }
        }
    }
}
