//! Sees whose ICMP arrives at this machine, ahead of its firewall and also inside the tunnel.
//!
//! Two nodes probe each other at the same time. If neither gets a reply, this tells a blocked path
//! from a host that ignores ICMP, and shows the direction that is blocked.

use std::collections::HashSet;
use std::io::{self, Read as _};
use std::net::IpAddr;

use socket2::{Domain, SockFilter, Socket, Type};

const IPV6_HEADER: usize = 40;
const MAX_PACKETS_PER_READ: usize = 1000;

pub struct Arrivals {
    socket: Socket,
    is_ipv4: bool,
    senders: HashSet<IpAddr>,
}

impl Arrivals {
    pub fn watch(is_ipv4: bool) -> io::Result<Arrivals> {
        let (ether_type, protocol_offset, icmp) = if is_ipv4 {
            (libc::ETH_P_IP, 9, libc::IPPROTO_ICMP)
        } else {
            (libc::ETH_P_IPV6, 6, libc::IPPROTO_ICMPV6)
        };
        let protocol = i32::from((ether_type as u16).to_be());
        let socket = Socket::new(
            Domain::PACKET,
            Type::DGRAM.nonblocking(),
            Some(protocol.into()),
        )?;
        socket.set_recv_buffer_size(1 << 20)?;
        // The kernel keeps all other traffic out of the socket, and copies only the headers.
        socket.attach_filter(&[
            SockFilter::new(
                (libc::BPF_LD | libc::BPF_B | libc::BPF_ABS) as u16,
                0,
                0,
                protocol_offset,
            ),
            SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, 0, 1, icmp as u32),
            SockFilter::new(libc::BPF_RET as u16, 0, 0, IPV6_HEADER as u32),
            SockFilter::new(libc::BPF_RET as u16, 0, 0, 0),
        ])?;
        Ok(Arrivals {
            socket,
            is_ipv4,
            senders: HashSet::new(),
        })
    }

    pub fn read(&mut self) {
        let mut header = [0; IPV6_HEADER];
        for _ in 0..MAX_PACKETS_PER_READ {
            let Ok(1..) = self.socket.read(&mut header) else {
                return;
            };
            self.senders.extend(match self.is_ipv4 {
                true => header[12..].first_chunk::<4>().copied().map(IpAddr::from),
                false => header[8..].first_chunk::<16>().copied().map(IpAddr::from),
            });
        }
    }

    pub fn has_seen(&self, sender: IpAddr) -> bool {
        self.senders.contains(&sender)
    }
}
