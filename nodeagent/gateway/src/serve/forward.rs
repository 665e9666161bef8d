//! Sends a request to an endpoint, and to another one if that is safe.

use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use keelson_grpc::observation::response::Reason;
use keelson_routing::rule::{Protocol, Settings, Timeouts};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::backend::{Backend, Endpoint};
use super::download::{Content, Streamed};
use super::failure::{BAD_BODY, Failure, LATE_BODY, TOO_LARGE};
use super::headers::{self, Client, REMEMBERED};
use super::limiter::Admitted;
use super::peer::{Peer, Record};
use super::pool::Lease;
use super::received::Received;
use super::socket::Handle;
use super::upload::{Progress, Stage, Upload};
use super::verify::Untrusted;

pub const ATTEMPTS: usize = 4;
/// A response that comes sooner costs no system call for the timeout.
const LATE: Duration = Duration::from_secs(1);
const BROKEN: Failure = Failure::new(
    StatusCode::BAD_GATEWAY,
    "the backend closed the connection or sent no valid response",
)
.because(Reason::InvalidResponse);

pub struct Outgoing {
    /// With a `Host`, and a URI of path and query.
    pub parts: Parts,
    pub body: Upload,
    pub protocol: Protocol,
    pub upgrade: Option<HeaderValue>,
    pub client: Client,
}

pub async fn send(
    outgoing: Outgoing,
    backend: &Backend,
    settings: &Settings,
    record: &mut Record,
) -> Result<Response<Content>, Failure> {
    let Outgoing {
        mut parts,
        body,
        protocol,
        upgrade,
        client,
    } = outgoing;
    let client_upgraded = parts
        .extensions
        .remove::<OnUpgrade>()
        .filter(|_| upgrade.is_some());
    if let Some(protocol) = upgrade {
        headers::set_upgrade(&mut parts.headers, protocol);
    }
    record
        .peer
        .server
        .observer
        .trace(&mut record.exchange, &mut parts.headers);
    frame(&mut parts, &body, protocol)
        .ok_or(Failure::new(StatusCode::BAD_REQUEST, "the Host is invalid"))?;
    let cookie = settings.affinity.as_ref();
    let remembered = Vec::from_iter(headers::remembered(&parts.headers, cookie).map(str::to_owned));
    let (wanted, timeouts) = (
        Vec::from_iter(remembered.iter().map(String::as_str)),
        &settings.timeouts,
    );
    let (mut response, lease, endpoint) = call(
        Request::from_parts(parts, body),
        backend,
        &wanted,
        timeouts,
        client,
        record,
    )
    .await?;

    let switched = response.headers().get(header::UPGRADE).cloned();
    headers::remove_hop_by_hop(response.headers_mut());
    let version = std::mem::replace(response.version_mut(), Version::HTTP_11);
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (client_upgraded, protocol) = client_upgraded.zip(switched).ok_or(BROKEN)?;
        headers::set_upgrade(response.headers_mut(), protocol);
        record.peer.server.tasks.spawn(tunnel(
            record.peer.clone(),
            record.admitted.take(),
            client_upgraded,
            hyper::upgrade::on(&mut response),
        ));
    }
    if let Some(cookie) = cookie.filter(|_| !wanted.contains(&&*endpoint.id)) {
        // The client wrote the others, and they go into a header.
        let others = wanted.iter().copied().filter(|id| {
            id.len() == endpoint.id.len() && id.bytes().all(|it| it.is_ascii_hexdigit())
        });
        let ids =
            Vec::from_iter([&*endpoint.id].into_iter().chain(others).take(REMEMBERED)).join("|");
        let secure = if client.https && !cookie.attributes.ends_with("; Secure") {
            "; Secure"
        } else {
            ""
        };
        if let Ok(value) = format!("{}={ids}{}{secure}", cookie.name, cookie.attributes).try_into()
        {
            response.headers_mut().append(header::SET_COOKIE, value);
        }
    }
    let deadline = timeouts.total.map(|total| record.exchange.started + total);
    Ok(response.map(|body| {
        Content::Streamed(Streamed::new(
            Received::new(body, version),
            lease,
            timeouts.idle,
            deadline,
        ))
    }))
}

/// Up to the headers of the response. It goes to one of the `wanted` endpoints, if there is one.
pub async fn call(
    request: Request<Upload>,
    backend: &Backend,
    wanted: &[&str],
    timeouts: &Timeouts,
    client: Client,
    record: &mut Record,
) -> Result<(Response<Incoming>, Lease, Arc<Endpoint>), Failure> {
    let overloaded = Failure::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "too many requests wait for this backend",
    )
    .because(Reason::Overloaded);
    let _waiting = backend.waiting.take(client.address).ok_or(overloaded)?;
    let (progress, deadline) = (
        request.body().progress(),
        timeouts.total.map(|total| record.exchange.started + total),
    );
    let outcome = tokio::select! {
        biased;
        outcome = attempts(request, backend, wanted, timeouts, record) => outcome,
        failure = overdue(progress.as_ref(), timeouts, deadline) => Err(failure),
    };
    outcome.map_err(|failure| match progress.map(|it| it.lock().0) {
        Some(Stage::TooLarge) => TOO_LARGE,
        Some(Stage::Broken) => BAD_BODY,
        _ => failure,
    })
}

/// Gives the request the form of the backend's version of HTTP.
pub fn frame(parts: &mut Parts, body: &Upload, protocol: Protocol) -> Option<()> {
    if protocol.http2 {
        let authority = parts.headers.remove(header::HOST)?;
        let uri = Uri::builder()
            .scheme(if protocol.tls { "https" } else { "http" })
            .authority(authority.as_bytes());
        parts.uri = uri
            .path_and_query(parts.uri.path_and_query()?.clone())
            .build()
            .ok()?;
        parts.version = Version::HTTP_2;
        return Some(());
    }
    parts.version = Version::HTTP_11;
    // hyper would take a GET of unknown length for one without a body.
    if body.size_hint().exact().is_none() {
        parts.headers.insert(
            header::TRANSFER_ENCODING,
            HeaderValue::from_static("chunked"),
        );
    }
    Some(())
}

/// A request is sent again if nothing of it was sent. If a connection from the pool fails before
/// the response, which it does when the backend closes it just then, a request that is idempotent
/// and has no body is sent again too.
async fn attempts(
    mut request: Request<Upload>,
    backend: &Backend,
    wanted: &[&str],
    timeouts: &Timeouts,
    record: &mut Record,
) -> Result<(Response<Incoming>, Lease, Arc<Endpoint>), Failure> {
    let is_replayable = request.method().is_idempotent() && request.body().is_end_stream();
    let mut failure = Failure::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "the backend has no ready endpoint",
    );
    let (server, mut unreachable) = (&record.peer.server, Vec::new());
    for attempt in 0..ATTEMPTS {
        let Some(endpoint) = backend.pick(&unreachable, wanted) else {
            break;
        };
        (record.exchange.endpoint, record.exchange.retries) = (Some(endpoint.address), attempt);
        // After a failure the other idle connections may be as stale.
        let idle = if attempt == 0 {
            endpoint.pool.reuse()
        } else {
            None
        };
        let opened = match idle {
            Some(lease) => Ok(Ok(lease)),
            None => Box::pin(timeout(timeouts.connect, endpoint.pool.open(server))).await,
        };
        let Ok(Ok(mut lease)) = opened else {
            failure = match opened {
                Err(_) => Failure::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "the backend did not accept a connection in time",
                )
                .because(Reason::ConnectTimeout),
                Ok(opened) => why_not_connected(opened.err()),
            };
            unreachable.push(endpoint.avoid());
            continue;
        };
        if !request.body().is_end_stream() {
            lease.allow_pause(timeouts.send.max(timeouts.response));
        }
        let copy = (is_replayable && lease.is_reused).then(|| without_body(&request));
        let (socket, mut is_late) = (lease.socket.clone(), false);
        let sent = tokio::select! {
            biased;
            sent = lease.send(request) => sent,
            never = expect_acknowledgement(&socket, timeouts.connect, &mut is_late), if copy.is_some() => match never {},
        };
        let mut error = match sent {
            Ok(response) => return Ok((response, lease, endpoint)),
            Err(error) => error,
        };
        tracing::debug!(endpoint = %endpoint.address, error = ?error.error(), "a request failed");
        if is_late {
            endpoint.avoid();
            endpoint.pool.retire();
        }
        request = error
            .take_message()
            .or(copy.filter(|_| !error.error().is_parse()))
            .ok_or(BROKEN)?;
        failure = BROKEN;
    }
    Err(failure)
}

fn why_not_connected(error: Option<std::io::Error>) -> Failure {
    let cause = error.as_ref().and_then(std::io::Error::get_ref);
    let (why, reason) = match (
        cause.and_then(|cause| cause.downcast_ref()),
        cause.and_then(|cause| cause.downcast_ref()),
    ) {
        (Some(Untrusted(why)), _) => (*why, Reason::Untrusted),
        (_, Some(rustls::Error::InvalidMessage(_))) => {
            ("the backend does not speak TLS", Reason::NoTls)
        }
        _ => ("cannot connect to the backend", Reason::ConnectFailed),
    };
    Failure::new(StatusCode::BAD_GATEWAY, why).because(reason)
}

/// Makes a connection from the pool fail about as soon as a new one would, if the endpoint's
/// machine is gone.
async fn expect_acknowledgement(socket: &Handle, within: Duration, is_late: &mut bool) -> ! {
    sleep(LATE).await;
    *is_late = true;
    // Not for longer, or one lost keepalive probe would end a long poll.
    let shortened = socket.shorten_timeout(within);
    sleep(within.saturating_mul(2)).await;
    drop(shortened);
    std::future::pending().await
}

fn without_body(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::NONE);
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    copy
}

/// Resolves when the response's headers should have come. An upload that moves has no limit.
async fn overdue(
    progress: Option<&Progress>,
    timeouts: &Timeouts,
    deadline: Option<Instant>,
) -> Failure {
    let started = Instant::now();
    let mut now = started;
    loop {
        let (stage, moved) = progress.map_or((Stage::Sent, started), |progress| *progress.lock());
        let silence = moved
            + if stage == Stage::Sent {
                timeouts.response
            } else {
                timeouts.send
            };
        let due = deadline.map_or(silence, |deadline| deadline.min(silence));
        if now >= due {
            return match stage {
                Stage::WaitingForClient => LATE_BODY,
                _ => Failure::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "the backend did not respond in time",
                )
                .because(Reason::ResponseTimeout),
            };
        }
        // The upload may end meanwhile, and the timeout for the response may be the shorter one.
        sleep_until(due.min(now + timeouts.response)).await;
        now = Instant::now();
    }
}

/// Carries a WebSocket until either end closes it. The peer keeps its slot for as long, and counts
/// for its Ingress's limit.
async fn tunnel(
    peer: Arc<Peer>,
    _admitted: Option<Admitted>,
    client: OnUpgrade,
    backend: OnUpgrade,
) {
    let _counted = peer.server.observer.connection();
    if let Ok((client, backend)) = tokio::try_join!(client, backend) {
        // Either end may break off.
        let _ =
            tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(backend))
                .await;
    }
}
