//! Relays carry WireGuard's messages where UDP does not get through. A relay cannot decrypt the
//! messages.
//!
//! Every server is a relay, and every node keeps a TCP connection to each, with mutual TLS.

mod frame;
mod switch;

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use keelson_mesh::RELAY_PORT;
use keelson_process::identity::{ClientAuth, Identity, TlsFiles};
use keelson_process::{Backoff, BoxError, supervised};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::task::AbortOnDropHandle;

use crate::membership::View;
use crate::options::Options;
use crate::probe::any_address;

pub use frame::MAX_BYTES;
pub use switch::{Arrival, Switch};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of TLS handshakes at once. A new one displaces the oldest, so strangers that
/// connect and stay silent keep no node out.
const MAX_HANDSHAKES: usize = 256;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The value of TCP_NOTSENT_LOWAT. Packets should wait in the switch's bounded queue, and not for
/// seconds in the kernel's.
const MAX_UNSENT_BYTES: u32 = 64 << 10;

type Task = AbortOnDropHandle<()>;

/// Keeps this node's connections to the relays, and on a server the listener.
pub struct Relays<'a> {
    options: &'a Options,
    endpoint: Endpoint,
    listener: Option<Task>,
    /// The tasks that stay connected to the servers, by each server's name and addresses.
    dialers: HashMap<(String, Vec<IpAddr>), Task>,
}

#[derive(Clone)]
struct Endpoint {
    identity: TlsFiles,
    switch: Arc<Switch>,
}

impl<'a> Relays<'a> {
    pub fn new(options: &'a Options, switch: Arc<Switch>) -> Self {
        let identity = TlsFiles::new(
            &options.client_ca_file,
            &options.tls_cert_file,
            &options.tls_private_key_file,
        );
        Relays {
            options,
            endpoint: Endpoint { identity, switch },
            listener: None,
            dialers: HashMap::new(),
        }
    }

    pub fn follow(&mut self, view: &View) {
        let peers = view
            .others
            .iter()
            .filter(|(_, member)| member.key.is_some());
        self.endpoint.switch.set_peers(
            peers
                .clone()
                .map(|(name, member)| (name.clone(), member.is_server))
                .collect(),
        );

        let (endpoint, address) = (self.endpoint.clone(), any_address(self.options.node_ip[0]));
        let listen = || {
            Task::new(keelson_process::spawn(async move {
                supervised!("relay-listener", endpoint.listen(address)).await
            }))
        };
        self.listener = view
            .own
            .is_server
            .then(|| self.listener.take().unwrap_or_else(listen));

        // Two servers need only one connection.
        let dials = |name: &String| {
            view.own.key.is_some()
                && !(view.own.is_server && *name > self.options.hostname_override)
        };
        let mut earlier = std::mem::take(&mut self.dialers);
        for (name, member) in peers.filter(|(name, member)| member.is_server && dials(name)) {
            let (endpoint, name, addresses) = (
                self.endpoint.clone(),
                name.clone(),
                member.endpoints.clone(),
            );
            let key = (name.clone(), addresses.clone());
            let dial = async move {
                supervised!(
                    "relay-connection",
                    endpoint.stay_connected(&name, &addresses)
                )
                .await
            };
            let dialer = earlier
                .remove(&key)
                .unwrap_or_else(|| Task::new(keelson_process::spawn(dial)));
            self.dialers.insert(key, dialer);
        }
    }
}

impl Endpoint {
    async fn stay_connected(&self, server: &str, addresses: &[IpAddr]) {
        let mut backoff = RETRY;
        loop {
            for address in addresses {
                let began = Instant::now();
                let ended = self.connect(server, *address).await;
                tracing::debug!(server, %address, ?ended, "no connection to the relay");
                if began.elapsed() > 2 * HANDSHAKE_TIMEOUT {
                    backoff.reset();
                    break;
                }
            }
            sleep(backoff.fail()).await;
        }
    }

    async fn connect(&self, server: &str, address: IpAddr) -> Result<(), BoxError> {
        let (connector, name) = (
            TlsConnector::from(Arc::new(self.identity.client_config()?)),
            server.to_owned().try_into()?,
        );
        let handshake = async {
            connector
                .connect(
                    name,
                    tuned(TcpStream::connect((address, RELAY_PORT)).await?)?,
                )
                .await
        };
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Ok(self.switch.serve(server, stream).await?)
    }

    async fn listen(&self, address: IpAddr) {
        loop {
            let Err(error) = self.accept_all(address).await;
            tracing::warn!(%error, port = RELAY_PORT, "this server cannot relay");
            sleep(RETRY.limit).await;
        }
    }

    async fn accept_all(&self, address: IpAddr) -> std::io::Result<!> {
        let (listener, mut handshakes) = (
            TcpListener::bind((address, RELAY_PORT)).await?,
            VecDeque::<Task>::new(),
        );
        loop {
            let ((stream, peer), endpoint) = (listener.accept().await?, self.clone());
            handshakes.retain(|handshake| !handshake.is_finished());
            handshakes.truncate(MAX_HANDSHAKES - 1);
            handshakes.push_front(Task::new(keelson_process::spawn(async move {
                if let Err(error) = endpoint.accept(stream).await {
                    tracing::debug!(%peer, %error, "rejected a connection to the relay");
                }
            })));
        }
    }

    async fn accept(self, stream: TcpStream) -> Result<(), BoxError> {
        let acceptor =
            TlsAcceptor::from(Arc::new(self.identity.server_config(ClientAuth::Required)?));
        let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tuned(stream)?)).await??;
        let certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        let caller = certificate
            .and_then(|der| Identity::of_certificate(der))
            .unwrap_or_default();
        let node = caller
            .common_name
            .strip_prefix("system:node:")
            .filter(|_| caller.organizations == ["system:nodes"]);
        let node = node.ok_or("the caller is not a node")?.to_owned();
        keelson_process::spawn(async move {
            let ended = self.switch.serve(&node, stream).await;
            tracing::debug!(node, ?ended, "a connection to the relay has ended");
        });
        Ok(())
    }
}

fn tuned(stream: TcpStream) -> std::io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
    Ok(stream)
}
