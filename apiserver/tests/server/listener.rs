//! A server of the test's own, beside the API server: HTTPS with a certificate of the cluster's CA
//! for 127.0.0.1.

use std::{net::SocketAddr, sync::Arc};

use http::{Request, Response, request::Parts};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use keelson_process::identity::{ClientAuth, TlsFiles};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::harness::Cluster;

/// Serves until the test ends. `response` gets the head and the body; None: it keeps the client
/// waiting. After an upgrade the server says what it hears.
pub async fn listen(
    cluster: &Cluster,
    reply: impl Fn(&Parts, Value) -> Option<Response<String>> + Send + Sync + 'static,
) -> SocketAddr {
    let file = |name: &str| cluster.directory.path().join(name);
    let files = TlsFiles::new(file("ca.crt"), file("server.crt"), file("server.key"));
    let tls = TlsAcceptor::from(Arc::new(
        files
            .server_config(ClientAuth::Optional)
            .expect("a configuration"),
    ));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let reply = Arc::new(reply);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (tls, reply) = (tls.clone(), reply.clone());
            tokio::spawn(async move {
                let Ok(stream) = tls.accept(stream).await else {
                    return;
                };
                let service = service_fn(|mut request: Request<Incoming>| {
                    let reply = reply.clone();
                    async move {
                        if request.headers().contains_key("upgrade") {
                            tokio::spawn(echo(hyper::upgrade::on(&mut request)));
                        }
                        let (parts, body) = request.into_parts();
                        let body = body
                            .collect()
                            .await
                            .map(|body| body.to_bytes())
                            .unwrap_or_default();
                        match reply(&parts, serde_json::from_slice(&body).unwrap_or_default()) {
                            Some(response) => {
                                Ok::<_, !>(response.map(|text| Full::new(Bytes::from(text))))
                            }
                            None => std::future::pending().await,
                        }
                    }
                });
                // A client that goes is as good an end as any.
                let _ = http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .with_upgrades()
                    .await;
            });
        }
    });
    address
}

async fn echo(upgrade: OnUpgrade) {
    let Ok(upgraded) = upgrade.await else { return };
    let (mut from, mut to) = tokio::io::split(TokioIo::new(upgraded));
    let _ = tokio::io::copy(&mut from, &mut to).await;
}
