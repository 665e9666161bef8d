//! WireGuard in this process, by gotatun, for kernels that have none.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use futures::FutureExt as _;
use gotatun::device::Peer;
use gotatun::device::configure::{PeerMut, PeerStats};
use gotatun::tun::tun;
use gotatun::tun::tun_async_device::TunDevice;
use gotatun::udp::socket::{SockOpt, UdpSocket};
use gotatun::udp::{UdpTransportFactory, UdpTransportFactoryParams};
use keelson_mesh::{DEVICE, MAX_MTU, PORT, PublicKey};
use keelson_process::BoxError;

use super::{KEEPALIVE_SECONDS, PeerChange, PeerState};
use crate::keys::KeyPair;
use crate::probe::enlarge_buffers;

/// A socket factory that gives gotatun the same socket each time. gotatun asks for a socket at each
/// change of the key, when the earlier one may not be closed yet. It also switches UDP GRO on for
/// its own sockets, and the kernel would then merge probes into WireGuard's packets before the
/// filter can tell them apart.
struct OneSocket(UdpSocket);

impl UdpTransportFactory for OneSocket {
    type Send = UdpSocket;
    type Recv = UdpSocket;

    async fn bind(&mut self, _: &UdpTransportFactoryParams) -> io::Result<(UdpSocket, UdpSocket)> {
        Ok((self.0.clone(), self.0.clone()))
    }
}

pub struct Device(gotatun::device::Device<(OneSocket, TunDevice, TunDevice)>);

impl Device {
    pub async fn open() -> Result<Device, BoxError> {
        let mut link = tun::create_as_async(
            tun::Configuration::default()
                .tun_name(DEVICE)
                .mtu(MAX_MTU as u16),
        )
        .map_err(|error| {
            format!("the kernel has no WireGuard, and /dev/net/tun cannot be used: {error}")
        })?;
        // A persistent device outlives the process, and so do its routes and the connections that
        // are masqueraded to its address.
        link.persist()?;
        let dual_stack = SockOpt {
            only_v6: Some(false),
            ..SockOpt::default()
        };
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, PORT).into(), dual_stack)
            .or_else(|_| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT).into(), SockOpt::default()))
            .map_err(|error| format!("cannot listen on UDP port {PORT}: {error}"))?;
        enlarge_buffers(&socket);
        let builder = gotatun::device::build()
            .with_udp(OneSocket(socket))
            .with_ip(TunDevice::from_tun_device(link)?);
        Ok(Device(builder.build().await?))
    }

    pub async fn set_key(&mut self, key: &KeyPair) -> Result<(), BoxError> {
        Ok(self.0.set_private_key(key.private.into()).await?)
    }

    pub async fn set_peer(&mut self, change: PeerChange<'_>) -> Result<(), BoxError> {
        let mut peer = Peer::new(change.key.0.into());
        for network in change.allowed_ips.unwrap_or_default() {
            peer.allowed_ips.push(network.to_string().parse()?);
        }
        (peer.endpoint, peer.keepalive) = (change.endpoint, Some(KEEPALIVE_SECONDS));
        let modify = |known: &mut PeerMut| {
            if peer.endpoint.is_some() {
                known.set_endpoint(peer.endpoint);
            }
            if change.allowed_ips.is_some() {
                known.clear_allowed_ips();
                known.add_allowed_ips(peer.allowed_ips.clone());
            }
        };
        if !self.0.modify_peer(&peer.public_key, modify).await? {
            self.0.add_peer(peer).await?;
        }
        Ok(())
    }

    pub async fn remove_peer(&mut self, key: PublicKey) -> Result<(), BoxError> {
        Ok(self.0.remove_peer(&key.0.into()).await.map(drop)?)
    }

    pub async fn peers(&mut self) -> Result<HashMap<PublicKey, PeerState>, BoxError> {
        if self.0.wait().now_or_never().is_some() {
            return Err(format!("{DEVICE} or its socket has failed").into());
        }
        let read = |PeerStats { peer, stats, .. }| {
            (
                PublicKey(peer.public_key.to_bytes()),
                PeerState {
                    endpoint: peer.endpoint,
                    since_handshake: stats.last_handshake,
                },
            )
        };
        Ok(self.0.peers().await.into_iter().map(read).collect())
    }
}
