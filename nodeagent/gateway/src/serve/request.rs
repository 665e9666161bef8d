//! The way of one request: check it, find its rule, apply the rule, and send it on.

use std::sync::Arc;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use keelson_routing::meta::Kind;
use keelson_routing::middleware::Verification;
use keelson_routing::path::Path;
use keelson_routing::rule::Edit;

use super::asked::Asked;
use super::download::{Content, Download};
use super::failure::{BAD_PATH, Failure, LONG_REDIRECT, MISCONFIGURED, TOO_LARGE};
use super::forward::{self, Outgoing};
use super::identity::Identity;
use super::lingering::Lingering;
use super::peer::Record;
use super::replies::{empty, redirect, text};
use super::routing::{self, Routed};
use super::tee::Tee;
use super::upload::{Source, Upload};
use super::{access, client_auth, compress, headers, mirror};

const CHALLENGES: &str = "/.well-known/acme-challenge/";

pub async fn respond(request: Request<Incoming>, mut record: Record) -> Response<Download> {
    // In HTTP/2 hyper would send the body of a response to HEAD, and clients take that for a
    // protocol error.
    let omits_body = request.method() == Method::HEAD && request.version() == http::Version::HTTP_2;
    let mut response = handle(request, &mut record)
        .await
        .unwrap_or_else(|failure| failed(failure, &mut record));
    if omits_body && let Content::Text(text) = response.body_mut() {
        text.clear();
    }
    record.exchange.responded(&response, record.peer.tls);
    response.map(|content| Download::new(content, record))
}

fn failed(
    Failure {
        status,
        why,
        reason,
    }: Failure,
    record: &mut Record,
) -> Response<Content> {
    record.exchange.error = Some(why);
    record.exchange.reason = reason;
    text(status, format!("{status}: {why}\n"))
}

async fn handle(
    request: Request<Incoming>,
    record: &mut Record,
) -> Result<Response<Content>, Failure> {
    let (peer, (parts, body)) = (record.peer.clone(), request.into_parts());
    check_framing(&parts)?;
    let body = Lingering::new(body, &parts, record.unread.take());
    let bad_host = Failure::new(
        StatusCode::BAD_REQUEST,
        "a request needs exactly one valid Host",
    );
    let authority = headers::authority(&parts, &peer).ok_or(bad_host)?;
    record.exchange.authority = Some(authority.clone());
    let (host, uri) = (
        headers::host(&authority).ok_or(bad_host)?,
        parts.uri.clone(),
    );
    let (client, path) = (
        headers::client(&parts.headers, &peer),
        Path::read(uri.path()).ok_or(BAD_PATH)?,
    );
    record.exchange.client = client.address;
    if let Some(token) = path.matched.strip_prefix(CHALLENGES)
        && let Some(proof) = peer.server.secrets.load().challenges.get(token)
    {
        return Ok(text(StatusCode::OK, proof.clone()));
    }
    let asked = Asked {
        peer: &peer,
        client,
        host: &host,
        authority: &authority,
        path,
        uri: &uri,
    };
    let routed = routing::route(&peer, &host, &asked.path, &parts).await?;
    record.exchange.origin = Some(routed.rule.origin.clone());
    let middleware = routed.middleware();
    let cors = middleware.cors.as_ref().map(|cors| cors.grant(&parts));
    let is_preflight = cors.as_ref().is_some_and(|grant| grant.is_preflight);
    let takes_gzip = middleware.compresses.then(|| compress::is_accepted(&parts));
    let outcome = serve(
        &asked,
        &routed,
        is_preflight,
        Request::from_parts(parts, body),
        record,
    )
    .await;
    // A script can read an error only if that has the headers of CORS too.
    let mut response = outcome.unwrap_or_else(|failure| failed(failure, record));
    if let Some(grant) = cors {
        grant.apply(response.headers_mut());
    }
    Ok(match takes_gzip {
        Some(is_accepted) => compress::apply(response, is_accepted, &peer.server.compressors),
        None => response,
    })
}

/// hyper has refused lengths that disagree. If there is a length beside `chunked`, it drops the
/// length and closes afterwards.
fn check_framing(request: &Parts) -> Result<(), Failure> {
    if request.method == Method::CONNECT {
        return Err(Failure::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "CONNECT is not supported",
        ));
    }
    let mut codings = request.headers.get_all(header::TRANSFER_ENCODING).iter();
    if codings
        .next()
        .is_some_and(|first| !first.as_bytes().eq_ignore_ascii_case(b"chunked"))
        || codings.next().is_some()
    {
        return Err(Failure::new(
            StatusCode::NOT_IMPLEMENTED,
            "the only transfer coding is chunked",
        ));
    }
    Ok(())
}

/// The steps are in the order of nginx's phases. What few rules have is boxed, so that other
/// requests do not carry its state.
async fn serve(
    asked: &Asked<'_>,
    routed: &Routed,
    is_preflight: bool,
    request: Request<Lingering>,
    record: &mut Record,
) -> Result<Response<Content>, Failure> {
    let (rule, middleware, (mut parts, body)) =
        (&routed.rule, routed.middleware(), request.into_parts());
    let (settings, server) = (&rule.settings, &asked.peer.server);
    if settings.closed {
        return Err(MISCONFIGURED);
    }
    let mut identity = Identity::default();
    // A client that needs a certificate and has no TLS is redirected, so that it can present one.
    let is_redirected = needs_https(asked, routed) || (!asked.peer.tls && rule.backends.is_empty());
    if let Some(auth) = middleware
        .client_auth
        .as_ref()
        .filter(|auth| !is_redirected || auth.verification != Verification::Required)
        && let Some(response) =
            Box::pin(client_auth::check(auth, asked.peer, &mut identity)).await?
    {
        return Ok(response);
    }
    if let Some(response) = reply_at_once(
        asked,
        routed,
        &parts,
        is_preflight,
        body.size_hint().lower(),
    )? {
        return Ok(response);
    }
    if let Some(limits) = &middleware.limits {
        record.admitted = server.limiter.admit(
            &rule.origin,
            limits,
            asked.client.address,
            record.exchange.started,
        )?;
    }
    let takes_credentials = access::check_address(asked, routed)?;
    let upgrade = headers::upgrade(&parts);
    headers::forward(
        &mut parts.headers,
        asked.peer,
        asked.client,
        asked.authority,
    );
    identity.tell_certificate(&mut parts.headers);
    let mut response = if takes_credentials
        && let Some(denial) = Box::pin(access::check_credentials(
            asked,
            routed,
            &parts,
            &mut identity,
            record,
        ))
        .await?
    {
        denial
    } else {
        pass_on(
            asked,
            routed,
            &identity,
            Request::from_parts(parts, body),
            upgrade,
            record,
        )
        .await?
    };
    if let Some(reply) = identity.sign_on {
        reply.add_cookies_to(&mut response);
    }
    Ok(response)
}

/// Another ACME client, such as cert-manager, may wait for the host's first certificate, so
/// challenges are served in plain HTTP.
fn needs_https(asked: &Asked<'_>, routed: &Routed) -> bool {
    routed.redirects_to_https && !asked.client.https && !asked.path.matched.starts_with(CHALLENGES)
}

/// What reaches no backend, and needs no credentials.
fn reply_at_once(
    asked: &Asked<'_>,
    routed: &Routed,
    request: &Parts,
    is_preflight: bool,
    body_bytes: u64,
) -> Result<Option<Response<Content>>, Failure> {
    let (settings, https) = (&routed.rule.settings, asked.client.https);
    let middleware = routed.middleware();
    for wanted in middleware
        .server_snippet
        .iter()
        .chain(&middleware.snippet)
        .flat_map(|it| &it.redirects)
    {
        let anonymous = Identity::default();
        let variables = anonymous.variables(asked, routed, request);
        if wanted.applies(&variables) {
            return redirect(
                wanted.code,
                wanted.url.expand(&variables).ok_or(LONG_REDIRECT)?,
            )
            .map(Some);
        }
    }
    if let Some(root) = settings
        .app_root
        .as_ref()
        .filter(|_| asked.path.matched == "/")
    {
        let scheme: &[u8] = if https { b"https://" } else { b"http://" };
        return redirect(
            StatusCode::FOUND,
            [scheme, asked.authority.as_bytes(), root.as_bytes()].concat(),
        )
        .map(Some);
    }
    if settings
        .max_body_bytes
        .is_some_and(|limit| body_bytes > limit)
    {
        return Err(TOO_LARGE);
    }
    // A rule without backends only redirects.
    if is_preflight && !routed.rule.backends.is_empty() {
        return Ok(Some(empty(StatusCode::NO_CONTENT)));
    }
    if let Some(wanted) = routed
        .filters()
        .find_map(|filters| filters.redirect.as_ref())
    {
        let mut response = asked.redirect(wanted, &routed.rule)?;
        routed.edit_response(response.headers_mut());
        return Ok(Some(response));
    }
    if needs_https(asked, routed) {
        let location = format!(
            "https://{}{}",
            asked.host,
            asked.with_query(&asked.path.sent)
        );
        return redirect(StatusCode::PERMANENT_REDIRECT, location).map(Some);
    }
    Ok(None)
}

async fn pass_on(
    asked: &Asked<'_>,
    routed: &Routed,
    identity: &Identity,
    request: Request<Lingering>,
    upgrade: Option<HeaderValue>,
    record: &mut Record,
) -> Result<Response<Content>, Failure> {
    let (rule, settings, (mut parts, body)) =
        (&routed.rule, &routed.rule.settings, request.into_parts());
    // Gateway API wants 500 for a reference that leads nowhere, and gRPC's UNAVAILABLE is 503.
    let is_http_route = rule.origin.kind == Kind::HttpRoute;
    let status = if is_http_route {
        StatusCode::INTERNAL_SERVER_ERROR
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let backend: &Arc<_> = routed
        .backend
        .as_ref()
        .ok_or(Failure::new(status, super::backend::MISSING))?;
    let (protocol, may_loop) = backend
        .open(settings.timeouts.connect)
        .await
        .map_err(|why| Failure::new(status, why))?;
    record.exchange.protocol = protocol;
    // The hops are read before any snippet or filter can change them.
    let hops = may_loop
        .then(|| headers::next_hop(&parts.headers))
        .transpose()?;
    identity.tell_backend(asked, routed, &mut parts)?;
    parts.uri = asked.uri(routed.rewritten.as_ref())?;
    for filters in routed.filters() {
        if let Some(host) = &filters.host {
            parts.headers.insert(header::HOST, host.clone());
        }
        let replaced = filters.request.iter().filter_map(|edit| match edit {
            Edit::Set(name, _) | Edit::Remove(name) => Some(name),
            Edit::Add(..) => None,
        });
        headers::remove_alike(&mut parts.headers, replaced);
        filters
            .request
            .iter()
            .for_each(|edit| edit.apply(&mut parts.headers));
    }
    let copies = match &routed.middleware().mirrors[..] {
        [_, ..] if upgrade.is_some() => Vec::new(),
        mirrors => mirror::start(mirrors, rule, &parts, &body, &asked.peer.server),
    };
    if let Some(hops) = hops {
        parts.headers.insert(headers::HOPS, hops);
    }
    let source =
        if routed.middleware().buffers && !protocol.http2 && body.size_hint().exact().is_none() {
            let buffered = Box::pin(asked.peer.server.buffers.read(
                body,
                &rule.origin.key.namespace,
                settings,
            ))
            .await?;
            parts
                .headers
                .insert(header::CONTENT_LENGTH, buffered.size_hint().lower().into());
            Source::Buffer(Box::new(buffered))
        } else if copies.is_empty() {
            Source::Client(body)
        } else {
            Source::Tee(Box::new(Tee::new(body, copies)))
        };
    let (body, upgrade) = (
        Upload::new(source, settings.max_body_bytes),
        upgrade.filter(|_| !protocol.http2),
    );
    let outgoing = Outgoing {
        parts,
        body,
        protocol,
        upgrade,
        client: asked.client,
    };
    let mut response = forward::send(outgoing, backend, settings, record).await?;
    routed.edit_response(response.headers_mut());
    Ok(response)
}
