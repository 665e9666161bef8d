//! An Ingress with TLS, whose backend is a task of this process.

use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keelson_harness::{Cluster, Result};
use serde_json::json;
use tokio::net::TcpListener;

use crate::authority::Authority;
use crate::connection::Server;
use crate::inside::inside;
use crate::rows::gateway::{BACKEND_PORT, HOST, INGRESSES, create_backend, ingress, node_address};

/// Returns the gateway's HTTPS port once it serves the Ingress.
pub async fn publish(cluster: &Cluster, admin: &Server) -> Result<Server> {
    let address = node_address(admin).await?;
    let bind = || {
        Ok(std::net::TcpListener::bind((
            address.as_str(),
            BACKEND_PORT,
        ))?)
    };
    let listener = inside(cluster.network(1)?.as_ref(), bind)?;
    listener.set_nonblocking(true)?;
    tokio::spawn(serve(TcpListener::from_std(listener)?));

    let files = Authority::create(cluster.root())?.issue(HOST, "")?;
    let mut connection = create_backend(admin, &address, &files).await?;
    let mut secured = ingress(HOST);
    secured["spec"]["tls"] = json!([{ "hosts": [HOST], "secretName": "web" }]);
    connection
        .call(Method::POST, INGRESSES, secured.to_string())
        .await?;
    let gateway = Server::at(&files, format!("{address}:443"))?;
    gateway.until_ready().await?;
    Ok(gateway)
}

async fn serve(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let hello =
            service_fn(|_| async { Ok::<_, !>(Response::new(Full::new(Bytes::from("hello\n")))) });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), hello));
    }
}
