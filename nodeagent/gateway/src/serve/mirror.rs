//! Sends copies of requests to mirrors. Nothing that a mirror does reaches the client.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::request::Parts;
use keelson_routing::middleware::Mirror;
use keelson_routing::rule::{Rule, Timeouts};
use tokio::time::timeout;

use super::backend::Backend;
use super::lingering::{self, Lingering};
use super::tee::{self, Branch};
use super::upload::{Source, Upload};
use super::{Purpose, Server, forward, headers};

/// What a request takes of its namespace's allowance, so that 256 can be under way.
const REQUEST_BYTES: usize = 64 << 10;
const MAX_MIRROR_TIME: Duration = Duration::from_secs(60);

/// The request is as its backend gets it. Returns where its body is to be copied to.
pub fn start(
    mirrors: &[Mirror],
    rule: &Rule,
    request: &Parts,
    body: &Lingering,
    server: &Arc<Server>,
) -> Vec<Branch> {
    let start_one = |mirror: &Mirror| {
        let routes = server.routes.load();
        let backend = routes.backend(&mirror.target, Purpose::Route)?.clone();
        let allowance = routes.allowances.get(&rule.origin.key.namespace)?;
        let permit = allowance.take(REQUEST_BYTES)?;
        let ((branch, copied), server) = (tee::branch(body, allowance.clone()), server.clone());
        let mut copy = Request::new(Upload::new(Source::Copy(Box::new(copied)), None));
        (*copy.method_mut(), *copy.uri_mut()) = (request.method.clone(), request.uri.clone());
        copy.headers_mut().clone_from(&request.headers);
        keelson_process::spawn(async move {
            if !matches!(
                timeout(MAX_MIRROR_TIME, send(copy, &backend, &server)).await,
                Ok(Some(()))
            ) {
                server.observer.dropped("mirror");
            }
            drop(permit);
        });
        Some(branch)
    };
    let chosen = mirrors
        .iter()
        .filter(|mirror| rand::random::<f64>() < mirror.share);
    let started = chosen.map(start_one).inspect(|branch| {
        if branch.is_none() {
            server.observer.dropped("mirror");
        }
    });
    started.flatten().collect()
}

async fn send(request: Request<Upload>, backend: &Backend, server: &Arc<Server>) -> Option<()> {
    let ((mut parts, body), connect) = (request.into_parts(), Timeouts::default().connect);
    let (protocol, may_loop) = backend.open(connect).await.ok()?;
    // Copies of copies would multiply.
    if may_loop && parts.headers.insert(headers::HOPS, 1.into()).is_some() {
        return None;
    }
    forward::frame(&mut parts, &body, protocol)?;
    let endpoint = backend.pick(&[], &[])?;
    let mut lease = match endpoint.pool.reuse() {
        Some(lease) => lease,
        None => timeout(connect, endpoint.pool.open(server))
            .await
            .ok()?
            .ok()?,
    };
    lingering::discard(
        lease
            .send(Request::from_parts(parts, body))
            .await
            .ok()?
            .into_body(),
    )
    .await;
    Some(())
}
