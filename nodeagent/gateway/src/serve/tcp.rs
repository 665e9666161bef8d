//! Joins a client's connection with one to a backend: for a TCPRoute, and for TLS that the backend
//! ends.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use keelson_routing::rule::{Rule, Weighted};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::backend::{Backend, Way};
use super::socket::set_reset_at_close;
use super::{Purpose, Routes, Server, choose, forward, headers};

/// One of the backends, by their weights. None if that one is not valid.
pub fn backend(routes: &Routes, backends: &[Weighted]) -> Option<Arc<Backend>> {
    routes
        .backend(choose(backends)?.target.as_ref()?, Purpose::Tcp)
        .cloned()
}

/// `hello` has been read from the client. None if there is no backend for it.
pub async fn pass_through(
    server: &Server,
    client: TcpStream,
    address: IpAddr,
    hello: &[u8],
    rule: &Rule,
) -> Option<()> {
    if rule.settings.closed || !headers::is_allowed(&rule.settings, address) {
        return None;
    }
    let backend = backend(&server.routes.load(), &rule.backends)?;
    join(
        server,
        client,
        hello,
        &backend,
        rule.settings.timeouts.connect,
    )
    .await
}

/// `read` has been read from the client already. None if no endpoint accepts a connection within
/// `connect`.
pub async fn join(
    server: &Server,
    client: TcpStream,
    read: &[u8],
    backend: &Backend,
    connect: Duration,
) -> Option<()> {
    backend.open(connect).await.ok()?;
    let mut failed = Vec::new();
    while failed.len() < forward::ATTEMPTS {
        let endpoint = backend
            .pick(&failed, &[])
            .filter(|it| it.pool.transport.way != Way::Own)?;
        match timeout(connect, server.dialer.connect(endpoint.address)).await {
            Ok(Ok(mut stream)) => {
                stream.write_all(read).await.ok()?;
                carry(client, stream).await;
                return Some(());
            }
            _ => failed.push(endpoint.avoid()),
        }
    }
    None
}

/// Unless both ends close in order, both are reset. Some protocols take an orderly close for the
/// end of a file.
async fn carry(mut one: TcpStream, mut other: TcpStream) {
    for stream in [&one, &other] {
        set_reset_at_close(stream, true);
    }
    if tokio::io::copy_bidirectional(&mut one, &mut other)
        .await
        .is_ok()
    {
        for stream in [&one, &other] {
            set_reset_at_close(stream, false);
        }
    }
}
