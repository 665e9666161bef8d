//! The kernel's WireGuard, by generic netlink (`include/uapi/linux/wireguard.h`).

use std::collections::HashMap;
use std::time::Duration;

use futures::TryStreamExt as _;
use genetlink::GenetlinkHandle;
use ipnet::IpNet;
use keelson_mesh::{DEVICE, PORT, PublicKey};
use keelson_netlink::{find_link, tolerate};
use keelson_process::BoxError;
use keelson_process::supervision::vital;
use netlink_packet_core_generic::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_generic::GenlMessage;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkInfo};
use netlink_packet_wireguard::{
    WireguardAddressFamily as Family, WireguardAllowedIp, WireguardAllowedIpAttr as IpAttribute,
    WireguardAttribute as Attribute, WireguardCmd as Command, WireguardMessage, WireguardPeer,
    WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags as PeerFlags,
};
use rtnetlink::LinkWireguard;

use super::{KEEPALIVE_SECONDS, PeerChange, PeerState};
use crate::keys::{Clocks, KeyPair};

pub struct Device(GenetlinkHandle);

impl Device {
    /// Opens or creates the kernel's device. Returns `None` if the kernel has no WireGuard, or if
    /// an earlier process has left a TUN device.
    pub async fn open(links: &rtnetlink::Handle) -> Result<Option<Device>, BoxError> {
        let created = links
            .link()
            .add(LinkWireguard::new(DEVICE).build())
            .execute()
            .await;
        tolerate(&[libc::EEXIST, libc::EOPNOTSUPP], created)
            .map_err(|error| format!("cannot create {DEVICE}: {error}"))?;
        let kind = LinkInfo::Kind(InfoKind::Wireguard);
        let has_kind = |attribute: &_| matches!(attribute, LinkAttribute::LinkInfo(info) if info.contains(&kind));
        if !find_link(links, DEVICE)
            .await?
            .is_some_and(|link| link.attributes.iter().any(has_kind))
        {
            return Ok(None);
        }
        let (connection, handle, _) = genetlink::new_connection()?;
        vital::spawn("netlink", connection);
        let mut device = Device(handle);
        device.set(Attribute::ListenPort(PORT)).await?;
        Ok(Some(device))
    }

    pub async fn set_key(&mut self, key: &KeyPair) -> Result<(), BoxError> {
        self.set(Attribute::PrivateKey(key.private)).await
    }

    pub async fn set_peer(&mut self, change: PeerChange<'_>) -> Result<(), BoxError> {
        let mut peer = vec![
            PeerAttribute::PublicKey(change.key.0),
            PeerAttribute::PersistentKeepalive(KEEPALIVE_SECONDS),
        ];
        peer.extend(change.endpoint.map(PeerAttribute::Endpoint));
        if let Some(networks) = change.allowed_ips {
            peer.push(PeerAttribute::Flags(PeerFlags::ReplaceAllowedIps));
            peer.push(PeerAttribute::AllowedIps(
                networks.iter().map(allowed_ip).collect(),
            ));
        }
        self.set(Attribute::Peers(vec![WireguardPeer(peer)])).await
    }

    pub async fn remove_peer(&mut self, key: PublicKey) -> Result<(), BoxError> {
        let peer = vec![
            PeerAttribute::PublicKey(key.0),
            PeerAttribute::Flags(PeerFlags::RemoveMe),
        ];
        self.set(Attribute::Peers(vec![WireguardPeer(peer)])).await
    }

    pub async fn peers(&mut self) -> Result<HashMap<PublicKey, PeerState>, BoxError> {
        let mut all = HashMap::new();
        for attribute in self.request(Command::GetDevice, NLM_F_DUMP, None).await? {
            let Attribute::Peers(peers) = attribute else {
                continue;
            };
            for (key, state) in peers.into_iter().filter_map(read_peer) {
                // A peer that does not fit its message is repeated in the next one, with only the
                // rest of its allowed IPs.
                all.entry(key).or_insert(state);
            }
        }
        Ok(all)
    }

    async fn set(&mut self, attribute: Attribute) -> Result<(), BoxError> {
        self.request(Command::SetDevice, NLM_F_ACK, Some(attribute))
            .await
            .map(drop)
    }

    async fn request(
        &mut self,
        cmd: Command,
        flags: u16,
        more: Option<Attribute>,
    ) -> Result<Vec<Attribute>, BoxError> {
        let attributes = [Attribute::IfName(DEVICE.to_owned())]
            .into_iter()
            .chain(more)
            .collect();
        let mut message = NetlinkMessage::from(GenlMessage::from_payload(WireguardMessage {
            cmd,
            attributes,
        }));
        message.header.flags = NLM_F_REQUEST | flags;
        let (mut responses, mut found) = (self.0.request(message).await?, Vec::new());
        while let Some(response) = responses.try_next().await? {
            match response.payload {
                NetlinkPayload::InnerMessage(part) => found.extend(part.payload.attributes),
                NetlinkPayload::Error(error) if error.code.is_some() => {
                    return Err(format!("cannot configure {DEVICE}: {}", error.to_io()).into());
                }
                _ => {}
            }
        }
        Ok(found)
    }
}

fn allowed_ip(network: &IpNet) -> WireguardAllowedIp {
    WireguardAllowedIp(vec![
        IpAttribute::Family(if network.addr().is_ipv4() {
            Family::Ipv4
        } else {
            Family::Ipv6
        }),
        IpAttribute::IpAddr(network.addr()),
        IpAttribute::Cidr(network.prefix_len()),
    ])
}

fn read_peer(peer: WireguardPeer) -> Option<(PublicKey, PeerState)> {
    let (mut key, mut state) = (
        None,
        PeerState {
            endpoint: None,
            since_handshake: None,
        },
    );
    for attribute in peer.0 {
        match attribute {
            PeerAttribute::PublicKey(bytes) => key = Some(PublicKey(bytes)),
            PeerAttribute::Endpoint(endpoint) => state.endpoint = Some(endpoint),
            PeerAttribute::LastHandshake(time) if time.seconds > 0 => {
                state.since_handshake = Some(Duration::from_secs(
                    Clocks::now().wall.abs_diff(time.seconds),
                ));
            }
            _ => {}
        }
    }
    Some((key?, state))
}
