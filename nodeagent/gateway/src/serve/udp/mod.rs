//! An open UDP port. Each port of a client gets a socket to one endpoint, through which the
//! responses come back.

mod flows;
mod socket;

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keelson_nftables::conntrack::Destinations;
use keelson_routing::forward::Transport;
use socket2::SockRef;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::{Purpose, Server, choose};
use flows::Flow;
pub use flows::Flows;
use socket::{Ends, Socket};

pub const MAX_FLOWS: usize = 10_000;
/// As long as conntrack keeps a stream.
const IDLE: Duration = Duration::from_secs(120);
/// How often a flow is compared with the routes. The kernel forgets a translation long before
/// [`IDLE`], and the same two ends may then be those of a datagram to another Gateway.
const CHECK: Duration = Duration::from_secs(1);
const MAX_DATAGRAM_BYTES: usize = 64 << 10;

/// The port closes when this is dropped.
pub struct Listener {
    pub address: SocketAddr,
    receiving: JoinHandle<()>,
}

impl Listener {
    /// Without an address it listens on all, of both families.
    pub fn open(
        server: &Arc<Server>,
        runtime: &Handle,
        address: Option<IpAddr>,
        port: u16,
    ) -> io::Result<Listener> {
        let _entered = runtime.enter();
        let socket = Arc::new(
            match Socket::bind(address.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), port) {
                Err(error) if address.is_none() && error.kind() != io::ErrorKind::AddrInUse => {
                    Socket::bind(Ipv4Addr::UNSPECIFIED.into(), port)?
                }
                bound => bound?,
            },
        );
        let (address, server) = (socket.address, server.clone());
        let receiving = async move {
            keelson_process::supervised!("udp-listener", receive(&server, &socket)).await
        };
        Ok(Listener {
            address,
            receiving: keelson_process::spawn_on(runtime, receiving),
        })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.receiving.abort();
    }
}

async fn receive(server: &Arc<Server>, socket: &Arc<Socket>) {
    let (mut buffer, mut port) = (
        vec![0; MAX_DATAGRAM_BYTES],
        Port {
            server,
            socket,
            destinations: None,
        },
    );
    loop {
        match socket.receive(&mut buffer).await {
            // Nobody can respond from such an address.
            Ok((_, ends))
                if ends.local.ip().is_multicast() || ends.local.ip() == Ipv4Addr::BROADCAST => {}
            Ok((size, ends)) => {
                // tokio would not send on a socket that its driver has yet to see.
                match port
                    .flow(ends)
                    .map(|flow| SockRef::from(&flow.socket).send(&buffer[..size]))
                {
                    Some(Ok(_)) => {}
                    Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                        server.observer.dropped("datagram")
                    }
                    // Its route is gone, or nothing listens at its endpoint. The next datagram may
                    // find another.
                    _ => {
                        server.flows.end(ends);
                        server.observer.dropped("datagram");
                    }
                }
            }
            Err(error) => {
                tracing::warn!(address = %socket.address, %error, "cannot receive a datagram");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        tokio::task::coop::consume_budget().await;
    }
}

struct Port<'a> {
    server: &'a Arc<Server>,
    socket: &'a Arc<Socket>,
    /// Opened when it is first needed.
    destinations: Option<Destinations>,
}

impl Port<'_> {
    /// None if the datagram has nowhere to go.
    fn flow(&mut self, ends: Ends) -> Option<Arc<Flow>> {
        let (flows, now) = (&self.server.flows, Instant::now());
        let known = flows
            .get(ends)
            .inspect(|flow| flow.is_in_use.store(true, Relaxed));
        if known
            .as_ref()
            .is_some_and(|flow| now < *flow.checked.lock() + CHECK)
        {
            return known;
        }
        let routes = self.server.routes.load();
        let has_own = routes
            .forwards
            .has_own_address(Transport::Udp, ends.local.port());
        let forward = routes.forward(
            Transport::Udp,
            if has_own {
                self.original(ends)?
            } else {
                ends.local
            },
        )?;
        if let Some(flow) = known
            && forward
                .backends
                .iter()
                .any(|it| it.weight > 0 && it.target.as_ref() == Some(&flow.target))
            && routes
                .backend(&flow.target, Purpose::Udp)
                .is_some_and(|backend| backend.has_address(flow.endpoint))
        {
            *flow.checked.lock() = now;
            return Some(flow);
        }
        let target = choose(&forward.backends)?.target.clone()?;
        let endpoint = routes
            .backend(&target, Purpose::Udp)?
            .pick(&[], &[])?
            .address;
        let flow = Arc::new(Flow {
            namespace: forward.namespace.clone(),
            socket: self.server.dialer.connect_udp(endpoint).ok()?,
            checked: now.into(),
            is_in_use: false.into(),
            ended: Notify::new(),
            target,
            endpoint,
        });
        if flows.insert(ends, flow.clone()) {
            self.server.observer.closed("too_many_flows");
        }
        keelson_process::spawn(respond(
            self.server.clone(),
            Arc::downgrade(self.socket),
            ends,
            flow.clone(),
        ));
        Some(flow)
    }

    /// A Gateway's own address is a Service's, which this node has translated to the node's.
    fn original(&mut self, ends: Ends) -> Option<SocketAddr> {
        // After an error, a response to this query could still be waiting in the socket.
        let mut destinations = self
            .destinations
            .take()
            .or_else(|| Destinations::open().ok())?;
        let original = destinations.original(ends.client, ends.local).ok()?;
        self.destinations = Some(destinations);
        Some(SocketAddr::new(
            original.unwrap_or(ends.local).ip(),
            ends.local.port(),
        ))
    }
}

/// Sends the endpoint's datagrams to the client, until neither has sent one for a while.
async fn respond(server: Arc<Server>, port: Weak<Socket>, ends: Ends, flow: Arc<Flow>) {
    thread_local!(static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; MAX_DATAGRAM_BYTES]));
    let mut responded = Instant::now();
    loop {
        let expires = || responded.max(*flow.checked.lock()) + IDLE;
        tokio::select! {
            biased;
            () = flow.ended.notified() => return,
            Ok(()) = flow.socket.readable() => {}
            () = sleep_until(expires()) => if expires() <= Instant::now() { break },
        }
        let Some(port) = port.upgrade() else { break };
        let sent = BUFFER.with_borrow_mut(|buffer| {
            flow.socket
                .try_recv(buffer)
                .map(|size| port.respond(&buffer[..size], ends))
        });
        match sent {
            Ok(Ok(())) => responded = Instant::now(),
            Ok(Err(_)) => server.observer.dropped("datagram"),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => break,
        }
        drop(port);
        tokio::task::coop::consume_budget().await;
    }
    server.flows.remove(ends, &flow);
}
