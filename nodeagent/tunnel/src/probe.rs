//! Probes, which test a path and its MTU without moving any traffic onto it.
//!
//! They share WireGuard's port, so that firewalls and NATs treat both alike. The kernel's WireGuard
//! owns that port, so the filter rewrites it to and from the port of the socket here.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd as _};

use bytes::{Buf as _, BufMut as _};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::UdpSocket;

/// The first bytes of a probe. They differ from WireGuard's own messages, which begin with a type
/// from 1 to 4.
pub const MAGIC: [u8; 4] = *b"KLp1";
/// A WireGuard message has this many bytes beside the packet in it.
const WIREGUARD_FRAMING: usize = 32;
const BUFFER_BYTES: usize = 4 << 20;

/// A probe or its reply. A reply repeats the request without the padding, so it cannot amplify an
/// attack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub is_reply: bool,
    /// The random token of the path. A reply with it proves that the request arrived by that path.
    pub token: u64,
    /// The MTU to test. The request is padded to the size of the WireGuard message for a packet of
    /// this size.
    pub size: u32,
    /// The UID of the only Node that may reply. A node at another site may have the same private
    /// address.
    pub target: String,
}

impl Probe {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u8(self.is_reply.into());
        bytes.put_u64(self.token);
        bytes.put_u32(self.size);
        bytes.put_slice(self.target.as_bytes());
        if !self.is_reply {
            bytes.resize(bytes.len().max(self.size as usize + WIREGUARD_FRAMING), 0);
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Probe> {
        let mut rest = bytes.strip_prefix(&MAGIC)?;
        let (is_reply, token, size) = (
            rest.try_get_u8().ok()? != 0,
            rest.try_get_u64().ok()?,
            rest.try_get_u32().ok()?,
        );
        let target = str::from_utf8(rest.split(|byte| *byte == 0).next()?)
            .ok()?
            .to_owned();
        Some(Probe {
            is_reply,
            token,
            size,
            target,
        })
    }
}

/// Returns the unspecified address of the same family.
pub fn any_address(like: IpAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

/// Opens a socket whose datagrams are never fragmented, whatever the kernel believes the path's MTU
/// to be.
pub async fn open_socket(like: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((any_address(like), 0)).await?;
    let (level, name, value) = match like {
        IpAddr::V4(_) => (
            libc::IPPROTO_IP,
            libc::IP_MTU_DISCOVER,
            libc::IP_PMTUDISC_PROBE,
        ),
        IpAddr::V6(_) => (
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_PMTUDISC_PROBE,
        ),
    };
    // SAFETY: the descriptor is open, and the kernel reads one int, which outlives the call.
    let outcome = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            name,
            (&raw const value).cast(),
            size_of_val(&value) as _,
        )
    };
    nix::errno::Errno::result(outcome)?;
    enlarge_buffers(&socket);
    Ok(socket)
}

/// Enlarges a socket's buffers, because the default ones drop packets in every burst. Where the
/// kernel denies that, the tunnel is only slower.
pub fn enlarge_buffers(socket: &impl AsFd) {
    let _ = setsockopt(socket, sockopt::RcvBufForce, &BUFFER_BYTES);
    let _ = setsockopt(socket, sockopt::SndBufForce, &BUFFER_BYTES);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_probe_survives_its_encoding(is_reply: bool, token: u64, size in 0..1500_u32, target in "[-0-9a-f]{36}") {
            let probe = Probe { is_reply, token, size, target };
            prop_assert_eq!(Probe::decode(&probe.encode()), Some(probe));
        }

        #[test]
        fn no_reply_is_larger_than_its_request(rest in prop::collection::vec(0..128_u8, 0..40)) {
            let request = [&MAGIC[..], &rest].concat();
            let reply = Probe::decode(&request).map(|probe| Probe { is_reply: true, ..probe }.encode());
            prop_assert!(reply.unwrap_or_default().len() <= request.len());
        }
    }
}
