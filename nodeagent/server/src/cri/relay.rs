//! Passes a call of containerd's own API on to the node's containerd.

use std::path::{Path, PathBuf};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_process::BoxError;
use tokio::net::UnixStream;
use tonic::Status;
use tonic::body::Body;

pub async fn to_containerd(socket: PathBuf, request: Request<Incoming>) -> Response<Body> {
    let unreachable = |error| {
        Status::unavailable(format!(
            "cannot reach containerd at {}: {error}",
            socket.display()
        ))
    };
    send(&socket, request)
        .await
        .unwrap_or_else(|error| unreachable(error).into_http())
}

/// Each call has a connection of its own, which ends with it, so containerd may restart at any
/// time.
async fn send(socket: &Path, mut request: Request<Incoming>) -> Result<Response<Body>, BoxError> {
    let stream = TokioIo::new(UnixStream::connect(socket).await?);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    keelson_process::spawn(connection);
    *request.uri_mut() = format!("http://localhost{}", request.uri().path()).parse()?;
    Ok(sender.send_request(request).await?.map(Body::new))
}
