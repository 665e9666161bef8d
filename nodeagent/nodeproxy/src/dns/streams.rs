//! The server's listener for TCP: for responses that do not fit into a datagram.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use keelson_process::Shutdown;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::server::{Server, Step, Transport};
use super::shares::Shares;

const CONNECTIONS_OF_ONE: usize = 32;
const CONNECTIONS: usize = 512;
/// A client that says nothing for so long is sent away.
const IDLE: Duration = Duration::from_secs(10);
/// A query with all that may come with it is far shorter.
const MAX_QUERY_BYTES: usize = 4096;
const AFTER_ERROR: Duration = Duration::from_millis(100);

/// Serves until the shutdown.
pub async fn serve(server: Arc<Server>, listener: TcpListener, shutdown: Shutdown) {
    keelson_process::supervised!("dns-tcp", accept(&server, &listener, &shutdown)).await
}

async fn accept(server: &Arc<Server>, listener: &TcpListener, shutdown: &Shutdown) {
    let shares = Shares::new(CONNECTIONS_OF_ONE, CONNECTIONS);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.begun() => return,
        };
        match accepted {
            Ok((stream, client)) => {
                // A client that has too many connections loses the new one.
                let Some(share) = shares.take(client.ip()) else {
                    continue;
                };
                let server = server.clone();
                keelson_process::spawn(async move {
                    let _share = share;
                    // How a client leaves is its own affair.
                    let _ = converse(&server, stream, client.ip()).await;
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept DNS connections over TCP");
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
    }
}

async fn converse(server: &Server, mut stream: TcpStream, client: IpAddr) -> io::Result<()> {
    let mut out = Vec::new();
    loop {
        let packet = timeout(IDLE, read(&mut stream)).await??;
        match server.respond(&packet, client, Transport::Stream, &mut out) {
            Step::Nothing => return Ok(()),
            Step::Send => {}
            Step::Ask(open) => {
                let (sender, reply) = oneshot::channel();
                server.ask(*open, client, move |reply| {
                    // The client may have gone.
                    let _ = sender.send(reply.to_vec());
                });
                out = reply.await.map_err(io::Error::other)?;
            }
        }
        let length = u16::try_from(out.len()).map_err(io::Error::other)?;
        out.splice(..0, length.to_be_bytes());
        timeout(IDLE, stream.write_all(&out)).await??;
    }
}

async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > MAX_QUERY_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut packet = vec![0; length];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}
