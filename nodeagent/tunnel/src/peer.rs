//! Keeps the device's entry for one peer in step with its Node and with the path to it.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use keelson_mesh::{PORT, PeerReport, PublicKey, Via, device_address};
use keelson_process::BoxError;

use crate::device::{Device, PeerChange, PeerState};
use crate::members::Member;
use crate::path::Path;
use crate::probe::{Probe, any_address};
use crate::transport::{Proxy, Transport};

/// WireGuard's Reject-After-Time.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);
/// The age of a session at which its renewal is overdue, a little after WireGuard's
/// Rekey-After-Time.
const RENEWAL_OVERDUE: Duration = Duration::from_secs(150);
const DISCARD_PORT: u16 = 9;

pub struct Peer {
    pub name: String,
    pub member: Member,
    pub path: Path,
    proxy: Arc<Proxy>,
    /// The allowed IPs that were last set on the device.
    allowed_ips: Option<Vec<IpNet>>,
    has_handshake: bool,
}

impl Peer {
    /// Creates a peer. `earlier` is what the last tunnel process has reported of it, and gives the
    /// endpoint to try first.
    pub fn new(
        name: &str,
        member: Member,
        proxy: Arc<Proxy>,
        earlier: Option<&PeerReport>,
    ) -> Peer {
        let mut path = Path::default();
        if let Some(Via::Direct(endpoint)) = earlier.and_then(|report| report.via.as_ref()) {
            path.learned = Some(*endpoint);
        }
        Peer {
            name: name.to_owned(),
            member,
            path,
            proxy,
            allowed_ips: None,
            has_handshake: false,
        }
    }

    pub fn probe(&mut self, transport: &Transport, servers: &[String]) {
        let has_own_connection = transport.switch.is_connected(&self.name);
        let relays = if has_own_connection {
            std::slice::from_ref(&self.name)
        } else {
            servers
        };
        for request in self
            .path
            .next_round(&self.member.endpoints, relays.iter().cloned())
        {
            let probe = Probe {
                is_reply: false,
                token: request.token,
                size: request.size,
                target: self.member.uid.clone(),
            };
            transport.send(&request.via, &self.name, &probe.encode());
        }
        // A worker in a cloud's private network can prove its address only to the servers.
        transport
            .switch
            .merge_proofs(&self.name, &self.member.addresses, &mut self.path.proven);
        if self.lacks_proof() && self.path.chosen().is_some() {
            servers
                .iter()
                .for_each(|server| transport.switch.ask_for_proofs(server, &self.name));
        }
    }

    /// Updates the peer's endpoint and allowed IPs on the device. `state` is what the device has
    /// under the peer's `key`.
    pub async fn configure(
        &mut self,
        device: &mut Device,
        key: PublicKey,
        state: Option<PeerState>,
    ) -> Result<(), BoxError> {
        self.proxy.via.send_replace(self.path.chosen().cloned());
        let age = state
            .as_ref()
            .and_then(|state| state.since_handshake)
            .unwrap_or(Duration::MAX);
        self.has_handshake = age < SESSION_LIFETIME;
        let current = state.as_ref().and_then(|state| state.endpoint);
        let endpoint = self.choose_endpoint(current);
        let allowed_ips = Some(self.networks());
        let change = PeerChange {
            key,
            endpoint: (current != Some(endpoint)).then_some(endpoint),
            allowed_ips: allowed_ips
                .as_deref()
                .filter(|_| state.is_none() || allowed_ips != self.allowed_ips),
        };
        let has_moved = change.endpoint.is_some();
        if has_moved || change.allowed_ips.is_some() {
            device.set_peer(change).await?;
            self.allowed_ips = allowed_ips;
        }
        // For keepalives alone, gotatun neither renews a session in time nor resumes a handshake
        // that it has given up.
        if self.path.chosen().is_some() && (has_moved || age > RENEWAL_OVERDUE) {
            self.wake();
        }
        Ok(())
    }

    fn choose_endpoint(&mut self, current: Option<SocketAddr>) -> SocketAddr {
        let direct = current.filter(|endpoint| !endpoint.ip().is_loopback());
        self.path.learned = direct.or(self.path.learned);
        let announced = self
            .member
            .endpoints
            .first()
            .filter(|_| self.member.overlay.is_empty());
        match (direct, self.path.chosen()) {
            (Some(endpoint), _) if !self.path.should_leave(endpoint) => endpoint,
            (_, Some(Via::Direct(endpoint))) => *endpoint,
            // The first handshake goes by a guess, since no probe has returned yet.
            (_, None) if current.is_none() => self
                .path
                .learned
                .or(announced.map(|ip| SocketAddr::new(*ip, PORT)))
                .unwrap_or(self.proxy.address),
            _ => self.proxy.address,
        }
    }

    fn lacks_proof(&self) -> bool {
        !self.member.is_server
            && self
                .member
                .addresses
                .first()
                .is_some_and(|address| !self.path.proven.contains(address))
    }

    /// Returns the peer's allowed IPs: the networks that are sent to it, and from which it may
    /// send. A server has the CA's key, so it need not prove its addresses.
    fn networks(&self) -> Vec<IpNet> {
        let Member {
            subnets,
            addresses,
            overlay,
            is_server,
            ..
        } = &self.member;
        let proven = addresses
            .iter()
            .filter(|address| *is_server || self.path.proven.contains(address));
        subnets
            .iter()
            .copied()
            .chain(proven.chain(overlay).copied().map(IpNet::from))
            .collect()
    }

    /// Sends a packet through the tunnel, which starts a handshake, or shows the peer a new path.
    pub fn wake(&self) {
        let Some(address) = self.member.subnets.first().map(device_address) else {
            return;
        };
        let _ = UdpSocket::bind((any_address(address), 0))
            .and_then(|socket| socket.send_to(&[], (address, DISCARD_PORT)));
    }

    pub fn report(&self) -> PeerReport {
        PeerReport {
            via: self.path.chosen().cloned(),
            mtu: self.path.mtu(),
            has_handshake: self.has_handshake,
            lacks_proof: self.lacks_proof(),
        }
    }
}
