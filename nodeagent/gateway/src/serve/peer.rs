//! A client's connection as its requests see it, and the record of one request.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use http::{HeaderValue, Request};
use tokio::sync::Notify;

use super::Server;
use super::limiter::Admitted;
use super::observe::Exchange;
use super::request_line::{Requests, Unread};
use super::slots::Slot;
use super::socket::Handle;
use super::tls::Greeting;

/// Requests that a client may cancel on one connection between two checks of it (CVE-2023-44487).
const MAX_CANCELLED: usize = 500;

pub struct Peer {
    pub server: Arc<Server>,
    pub address: IpAddr,
    /// Where it has connected to.
    pub destination: SocketAddr,
    pub socket: Handle,
    pub tls: bool,
    /// It is the gateway itself, which asks for a sign-on at `$host` on behalf of a client of that
    /// same host.
    pub stands_for_client: bool,
    pub greeting: Option<Greeting>,
    /// The address and the destination's port, as headers have them.
    pub address_value: HeaderValue,
    pub port_value: HeaderValue,
    pub activity: Activity,
    pub requests: Arc<Requests>,
    _slot: Slot,
}

impl Peer {
    pub fn new(server: Arc<Server>, address: IpAddr, destination: SocketAddr, slot: Slot) -> Peer {
        Peer {
            address_value: HeaderValue::try_from(address.to_string())
                .expect("an address is a valid value"),
            port_value: destination.port().into(),
            activity: Activity::default(),
            requests: Arc::default(),
            server,
            address,
            destination,
            socket: Handle::default(),
            tls: false,
            stands_for_client: false,
            greeting: None,
            _slot: slot,
        }
    }
}

/// What the connection's timeouts are decided by. Counters cost a request less than timers would.
#[derive(Default)]
pub struct Activity {
    pub in_flight: AtomicUsize,
    /// Responses that wait for the client to take their next piece.
    pub blocked: AtomicUsize,
    /// Something has begun, ended or been sent since the last check.
    pub progressed: AtomicBool,
    pub cancelled: AtomicUsize,
    pub flooded: Notify,
}

/// A request in flight. It is logged and counted when this is dropped.
pub struct Record {
    pub peer: Arc<Peer>,
    pub exchange: Exchange,
    pub unread: Option<Unread>,
    /// Under the limits of its Ingress.
    pub admitted: Option<Admitted>,
    is_blocked: bool,
}

impl Record {
    pub fn begin<B: http_body::Body>(peer: Arc<Peer>, request: &Request<B>) -> Record {
        peer.activity.in_flight.fetch_add(1, Relaxed);
        peer.activity.progressed.store(true, Relaxed);
        let (exchange, unread) = (
            Exchange::new(peer.address, request),
            peer.requests.begin(request),
        );
        Record {
            exchange,
            peer,
            unread,
            admitted: None,
            is_blocked: false,
        }
    }

    pub fn set_blocked(&mut self, is_blocked: bool) {
        let activity = &self.peer.activity;
        if std::mem::replace(&mut self.is_blocked, is_blocked) != is_blocked {
            activity.progressed.store(true, Relaxed);
            if is_blocked {
                activity.blocked.fetch_add(1, Relaxed)
            } else {
                activity.blocked.fetch_sub(1, Relaxed)
            };
        }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.set_blocked(false);
        let activity = &self.peer.activity;
        activity.in_flight.fetch_sub(1, Relaxed);
        activity.progressed.store(true, Relaxed);
        if self.exchange.status.is_none()
            && activity.cancelled.fetch_add(1, Relaxed) >= MAX_CANCELLED
        {
            activity.flooded.notify_one();
        }
        self.peer.server.observer.finished(&self.exchange);
    }
}
