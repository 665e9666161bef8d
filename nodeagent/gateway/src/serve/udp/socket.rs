//! A UDP socket on all addresses that knows at which of them a datagram arrived, and responds from
//! that one.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    self, ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, sockopt,
};
use socket2::{Domain, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// The two ends of a datagram, as this node sees them. IPv4 addresses are not mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ends {
    pub client: SocketAddr,
    pub local: SocketAddr,
}

pub struct Socket {
    socket: UdpSocket,
    pub address: SocketAddr,
}

impl Socket {
    /// It does not reuse addresses, which in UDP would take the datagrams of another process of the
    /// node.
    pub fn bind(address: IpAddr, port: u16) -> io::Result<Socket> {
        let address = SocketAddr::new(address, port);
        let socket = socket2::Socket::new(
            Domain::for_address(address),
            Type::DGRAM.nonblocking(),
            None,
        )?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
            socket::setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        } else {
            socket::setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        }
        socket.bind(&address.into())?;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(Socket {
            address: socket.local_addr()?,
            socket,
        })
    }

    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Ends)> {
        self.socket
            .async_io(Interest::READABLE, || self.try_receive(buffer))
            .await
    }

    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Ends)> {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], [0; 64]);
        let descriptor = self.socket.as_raw_fd();
        let message = socket::recvmsg::<SockaddrStorage>(
            descriptor,
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let local = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(it) => {
                Some(IpAddr::from(it.ipi_addr.s_addr.to_ne_bytes()))
            }
            ControlMessageOwned::Ipv6PacketInfo(it) => {
                Some(Ipv6Addr::from(it.ipi6_addr.s6_addr).to_canonical())
            }
            _ => None,
        });
        let client = message
            .address
            .and_then(|address| match address.as_sockaddr_in6() {
                Some(six) => Some(
                    six.ip()
                        .to_ipv4_mapped()
                        .map_or((*six).into(), |four| (four, six.port()).into()),
                ),
                None => address.as_sockaddr_in().map(|four| SocketAddr::from(*four)),
            });
        let (client, local) = client.zip(local).ok_or(io::ErrorKind::InvalidData)?;
        Ok((
            message.bytes,
            Ends {
                client,
                local: SocketAddr::new(local, self.address.port()),
            },
        ))
    }

    /// It does not wait for room.
    pub fn respond(&self, datagram: &[u8], Ends { client, local }: Ends) -> io::Result<()> {
        let send = |control, to: SocketAddr| {
            let (parts, to) = ([IoSlice::new(datagram)], SockaddrStorage::from(to));
            socket::sendmsg(
                self.socket.as_raw_fd(),
                &parts,
                &[control],
                MsgFlags::empty(),
                Some(&to),
            )
        };
        match local.ip() {
            // Linux takes these also on a socket of both families.
            IpAddr::V4(own) => {
                let [ipi_spec_dst, ipi_addr] = [own, Ipv4Addr::UNSPECIFIED].map(|it| in_addr {
                    s_addr: u32::from_ne_bytes(it.octets()),
                });
                send(
                    ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                        ipi_ifindex: 0,
                        ipi_spec_dst,
                        ipi_addr,
                    }),
                    client,
                )?
            }
            IpAddr::V6(own) => {
                let info = in6_pktinfo {
                    ipi6_addr: in6_addr {
                        s6_addr: own.octets(),
                    },
                    ipi6_ifindex: 0,
                };
                send(ControlMessage::Ipv6PacketInfo(&info), client)?
            }
        };
        Ok(())
    }
}
