//! The connection from a server to `keelson fleet respond` on any machine.
//!
//! It shares the port for certificates: the caller sends [`PREAMBLE`], and then begins mutual TLS.
//! A machine admits only the operator's certificate, which needs the CA's key, since the API signs
//! no name that begins with `keelson:`.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout, Server};
use keelson_machine::files;
use keelson_process::identity::{ClientAuth, Identity};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::process::Child;
use tokio::sync::Semaphore;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The first byte of a call. Neither a TLS record nor a JSON document begins with it.
const PREAMBLE: u8 = b'F';
const OPERATOR: &str = "keelson:operator";
const MEMBER: &str = "keelson:raftstore";
const BUFFER_BYTES: usize = 256 << 10;
/// How long the rest of a response may take after its process has ended.
const LINGER: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_secs(60);
/// Bounds the calls that run at once, each of which is a process.
static CALLS: Semaphore = Semaphore::const_new(32);

/// The identity that a server expects at the other end.
pub enum Peer<'a> {
    /// A server or a witness, which shows the certificate of its store member.
    Member,
    Worker(&'a str),
}

fn require_name(connection: &rustls::CommonState, expected: &str) -> io::Result<()> {
    let certificate = connection.peer_certificates().and_then(<[_]>::first);
    let name = certificate
        .and_then(|der| Identity::of_certificate(der))
        .unwrap_or_default()
        .common_name;
    if name == expected {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "the peer is {name}, not {expected}"
        )))
    }
}

pub async fn connect(
    layout: &Layout,
    machine: Server,
    peer: Peer<'_>,
) -> io::Result<TlsStream<TcpStream>> {
    let config = layout
        .identity("operator")
        .client_config()
        .map_err(io::Error::other)?;
    let mut stream = TcpStream::connect((machine.address, machine.ports().certificates)).await?;
    stream.set_nodelay(true)?;
    stream.write_u8(PREAMBLE).await?;
    // Members have one name, and differ by address. A worker has its own name, and a cloud may have
    // changed its address.
    let (address, name) = match peer {
        Peer::Member => (machine.address, MEMBER.to_owned()),
        Peer::Worker(node) => (
            IpAddr::from(Ipv4Addr::LOCALHOST),
            format!("system:node:{node}"),
        ),
    };
    let stream = TlsConnector::from(Arc::new(config))
        .connect(address.into(), stream)
        .await;
    let stream = stream.map_err(|error| {
        io::Error::other(format!("{error}; it may need an upgrade by hand to 0.6.0"))
    })?;
    require_name(stream.get_ref().1, &name).map(|()| stream)
}

/// Starts `keelson fleet ACTION` on this machine, with the other end of the stream as its standard
/// input.
pub fn connect_locally(layout: &Layout, action: &str) -> io::Result<(UnixStream, Child)> {
    let (near, far) = UnixStream::pair()?;
    let mut command = super::keelson(layout, &["fleet", action]);
    Ok((
        near,
        command
            .stdin(OwnedFd::from(far.into_std()?))
            .stdout(Stdio::null())
            .spawn()?,
    ))
}

pub async fn is_call(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await.map(|_| first == [PREAMBLE])
}

/// Authenticates a call, and passes it to `keelson fleet respond`. Returns after the handshake; the
/// call goes on by itself, also while the supervisor reloads its plan.
pub async fn accept(layout: &Layout, cluster: &Cluster, stream: TcpStream) -> io::Result<()> {
    relay(
        layout,
        "respond",
        authenticate(layout, cluster, stream).await?,
    )
}

async fn authenticate(
    layout: &Layout,
    cluster: &Cluster,
    mut stream: TcpStream,
) -> io::Result<tokio_rustls::server::TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    stream.read_u8().await?;
    let identity = if cluster.has_store() {
        "raftstore".to_owned()
    } else {
        cluster.machine_name()
    };
    let config = layout
        .identity(&identity)
        .server_config(ClientAuth::Required)
        .map_err(io::Error::other)?;
    let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
    require_name(stream.get_ref().1, OPERATOR).map(|()| stream)
}

fn relay(
    layout: &Layout,
    action: &str,
    mut caller: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> io::Result<()> {
    let permit = CALLS.try_acquire().map_err(io::Error::other)?;
    let (mut stream, mut child) = connect_locally(layout, action)?;
    keelson_process::spawn(async move {
        let ended = async {
            let _ = child.wait().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            _ = tokio::io::copy_bidirectional_with_sizes(&mut caller, &mut stream, BUFFER_BYTES, BUFFER_BYTES) => {}
            () = ended => {}
        }
        let _ = child.kill().await;
        drop(permit);
    });
    Ok(())
}

/// Serves this machine's API server, which passes on administrators' read-only queries. It never
/// returns.
pub async fn serve_api_server(layout: &Layout) {
    let socket = layout.query_socket();
    let serve = async || -> io::Result<()> {
        files::remove(&socket).map_err(io::Error::other)?;
        let listener = UnixListener::bind(&socket)?;
        loop {
            let (caller, _) = listener.accept().await?;
            if caller.peer_cred()?.uid() == 0
                && let Err(error) = relay(layout, "query", caller)
            {
                tracing::warn!(%error, "a query about a machine was dropped");
            }
        }
    };
    while let Err(error) = serve().await {
        tracing::warn!(%error, "the API server cannot ask about machines");
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;
    use keelson_machine::pki;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_operator_of_this_cluster_may_call() -> Result<(), Box<dyn std::error::Error>>
    {
        let root = tempfile::tempdir()?;
        let [own, other] = ["own", "other"].map(|name| Layout::new(root.path().join(name)));
        let cluster = Cluster::new(0, Network::Host, 1, 1, Default::default());
        [&own, &other]
            .iter()
            .try_for_each(|layout| pki::ensure(layout, &cluster, &[]))?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        for (layout, name, is_admitted) in [
            (&own, "operator", true),
            (&own, "node-1", false),
            (&own, "admin", false),
            (&own, "apiserver", false),
            (&own, "raftstore", false),
            (&other, "operator", false),
        ] {
            let mut identity = layout.identity(name);
            identity.ca = own.pki_file("ca", "crt");
            let mut stream = TcpStream::connect(listener.local_addr()?).await?;
            stream.write_u8(PREAMBLE).await?;
            let call = TlsConnector::from(Arc::new(identity.client_config()?))
                .connect("localhost".try_into()?, stream);
            let (_call, outcome) = tokio::join!(
                call,
                authenticate(&own, &cluster, listener.accept().await?.0)
            );
            assert_eq!(outcome.is_ok(), is_admitted, "{name}");
        }
        Ok(())
    }
}
