//! Connections to a host by name, as Go's dialer makes them (RFC 8305): an address family that
//! drops packets delays the other by 300 ms, and an address that does not respond leaves time for
//! the next. reqwest and tonic do this by themselves.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tower::{BoxError, Service};

/// Opens a TCP connection to `HOST:PORT`, where an IPv6 address has brackets. The host's addresses
/// of one family share `timeout`.
#[crate::boxed]
pub async fn dial(authority: &str, timeout: Duration) -> io::Result<TcpStream> {
    dial_by(GaiResolver::new(), authority, timeout).await
}

/// Does the work of [`dial`] with the given name resolver.
async fn dial_by<Resolver>(
    resolver: Resolver,
    authority: &str,
    timeout: Duration,
) -> io::Result<TcpStream>
where
    Resolver:
        Service<Name, Response: Iterator<Item = SocketAddr>, Error: Into<BoxError>, Future: Send>,
    Resolver: Clone + Send + Sync + 'static,
{
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_connect_timeout(Some(timeout));
    connector.set_nodelay(true);
    let uri = format!("http://{authority}")
        .parse()
        .map_err(io::Error::other)?;
    let error = match connector.call(uri).await {
        Ok(stream) => return Ok(stream.into_inner()),
        Err(error) => error,
    };
    // The library's own error only names the step that failed.
    Err(
        match error
            .source()
            .and_then(|cause| cause.downcast_ref::<io::Error>())
        {
            Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
            None => io::Error::other(error),
        },
    )
}

/// Sends one HTTP/1.1 request over a connection, which is closed when the response has been read or
/// dropped.
pub async fn send_request<Body>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: http::Request<Body>,
) -> Result<http::Response<Incoming>, hyper::Error>
where
    Body: hyper::body::Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    crate::spawn(connection);
    sender.send_request(request).await
}

/// Sends a GET with [`send_request`].
pub async fn send_get(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
    path: &str,
) -> io::Result<http::Response<Incoming>> {
    let request = http::Request::get(path)
        .header(http::header::HOST, host)
        .body(String::new());
    send_request(stream, request.map_err(io::Error::other)?)
        .await
        .map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_family_that_drops_packets_does_not_hold_up_the_other() -> io::Result<()> {
        // The kernel drops connections to a listener whose queue is full.
        let silent = TcpSocket::new_v6()?;
        silent.bind("[::1]:0".parse().expect("an address"))?;
        let silent = silent.listen(0)?;
        let _queued = TcpStream::connect(silent.local_addr()?).await?;
        let port = silent.local_addr()?.port();
        let working = TcpListener::bind(("127.0.0.1", port)).await?;
        let addresses = [silent.local_addr()?, working.local_addr()?];
        let resolver =
            tower::service_fn(move |_| std::future::ready(io::Result::Ok(addresses.into_iter())));
        let stream = dial_by(
            resolver,
            &format!("both.test:{port}"),
            Duration::from_secs(3600),
        )
        .await?;
        assert_eq!(stream.peer_addr()?, working.local_addr()?);

        drop(working);
        let refused = dial(&format!("127.0.0.1:{port}"), Duration::from_secs(60)).await;
        assert_eq!(
            refused.err().map(|error| error.kind()),
            Some(io::ErrorKind::ConnectionRefused)
        );
        Ok(())
    }
}
