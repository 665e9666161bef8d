//! A network interface: its subnets, a packet socket on it, and the addresses that it is given by
//! netlink.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::task::{Context, Poll, ready};

use ipnet::IpNet;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage,
};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use rtnetlink::Handle;
use socket2::{Domain, SockAddr, SockAddrStorage, Socket, Type};
use tokio::io::unix::AsyncFd;

use crate::frames::{CLAIMS, Frame};

/// An Ethernet interface that has a carrier.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Interface {
    pub name: String,
    index: u32,
    pub mac: [u8; 6],
}

pub struct Subnets {
    /// The machine's own addresses with their prefixes, by interface.
    own: Vec<(IpNet, Interface)>,
    /// Addresses without a subnet, as virtual IPs are.
    pub single: Vec<IpAddr>,
}

impl Subnets {
    pub fn read() -> io::Result<Subnets> {
        let usable = InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST;
        let all: Vec<_> = nix::ifaddrs::getifaddrs()?
            .filter(|entry| entry.flags.contains(usable))
            .collect();
        let interface = |label: &str| {
            // An IPv4 address comes under its label, such as eth0:1. No interface has a colon in
            // its name.
            let name = label.split(':').next()?;
            let mut entries = all.iter().filter(|entry| entry.interface_name == name);
            let link = entries.find_map(|entry| entry.address.as_ref()?.as_link_addr())?;
            Some(Interface {
                name: name.to_owned(),
                index: link.ifindex().try_into().ok()?,
                mac: link.addr()?,
            })
        };
        let subnets = all.iter().filter_map(|entry| {
            let subnet =
                IpNet::with_netmask(ip(entry.address.as_ref()?)?, ip(entry.netmask.as_ref()?)?)
                    .ok()?;
            Some((subnet, interface(&entry.interface_name)?))
        });
        let (own, single): (Vec<_>, Vec<_>) =
            subnets.partition(|(subnet, _)| subnet.prefix_len() < subnet.max_prefix_len());
        Ok(Subnets {
            own,
            single: single
                .into_iter()
                .map(|(subnet, _)| subnet.addr())
                .collect(),
        })
    }

    /// Where the neighbours would ask for the address. The error says why it cannot be held here.
    pub fn interface_for(&self, address: IpAddr) -> Result<&Interface, &'static str> {
        if self.own.iter().any(|(subnet, _)| subnet.addr() == address) {
            return Err("it is an address of the machine itself");
        }
        let containing = self
            .own
            .iter()
            .filter(|(subnet, _)| subnet.contains(&address));
        match containing.max_by_key(|(subnet, _)| subnet.prefix_len()) {
            None => Err("it is in the subnet of no connected Ethernet interface"),
            Some((subnet, _)) if [subnet.network(), subnet.broadcast()].contains(&address) => {
                Err("it is the first or the last address of its subnet")
            }
            Some((_, interface)) => Ok(interface),
        }
    }
}

/// Whether this machine could hold the address now. The error says why not.
pub fn check(address: IpAddr) -> Result<(), String> {
    let subnets =
        Subnets::read().map_err(|error| format!("cannot read the network interfaces: {error}"))?;
    subnets
        .interface_for(address)
        .map(drop)
        .map_err(str::to_owned)
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let four = address.as_sockaddr_in().map(|four| IpAddr::from(four.ip()));
    four.or_else(|| address.as_sockaddr_in6().map(|six| IpAddr::from(six.ip())))
}

pub struct Link {
    index: u32,
    /// Bound to the interface, so that it gets no frames of pods.
    socket: AsyncFd<Socket>,
    netlink: Handle,
}

impl Link {
    pub fn open(interface: &Interface, netlink: Handle) -> io::Result<Link> {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
        socket.bind(&packet_address(interface.index, CLAIMS, [0; 6]))?;
        // SAFETY: the socket stays open, and the AsyncFd's own, for as long as that lives.
        let socket = unsafe { AsyncFd::register(socket) }?;
        Ok(Link {
            index: interface.index,
            socket,
            netlink,
        })
    }

    pub fn send(&self, frame: &Frame) -> io::Result<()> {
        let destination = packet_address(self.index, frame.ether_type, frame.destination);
        self.socket
            .get_ref()
            .send_to(&frame.payload, &destination)
            .map(drop)
    }

    /// The length of the next frame's payload. An error, such as that the interface went down, is a
    /// frame of no length.
    pub fn poll_receive(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<usize> {
        loop {
            let Ok(mut readable) = ready!(self.socket.poll_read_ready(context)) else {
                return Poll::Pending;
            };
            if let Ok(read) = readable.try_io(|socket| socket.get_ref().read(buffer)) {
                return Poll::Ready(read.unwrap_or(0));
            }
        }
    }

    /// The kernel removes the address after so many seconds, unless it is set again.
    pub async fn set(&self, address: IpAddr, seconds: u32) -> Result<(), rtnetlink::Error> {
        let mut message = self.message(address);
        // With no preferred lifetime the address is deprecated, and so never the source of the
        // machine's own connections.
        let mut lifetimes = AddressCacheInfo::default();
        lifetimes.ifa_valid = seconds;
        message
            .attributes
            .push(AddressAttribute::CacheInfo(lifetimes));
        self.netlink.address().replace(message).execute().await
    }

    pub async fn remove(&self, address: IpAddr) -> Result<(), rtnetlink::Error> {
        match self
            .netlink
            .address()
            .del(self.message(address))
            .execute()
            .await
        {
            Err(rtnetlink::Error::NetlinkError(error))
                if [libc::EADDRNOTAVAIL, libc::ENODEV].contains(&-error.code) =>
            {
                Ok(())
            }
            removed => removed,
        }
    }

    fn message(&self, address: IpAddr) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.index = self.index;
        message.header.prefix_len = IpNet::from(address).prefix_len();
        message.header.family = netlink_packet_route::AddressFamily::Inet;
        if address.is_ipv6() {
            message.header.family = netlink_packet_route::AddressFamily::Inet6;
            // The former holder still has the address for a moment, which is no duplicate.
            message.header.flags = AddressHeaderFlags::NoDad;
        }
        message.attributes = vec![
            AddressAttribute::Address(address),
            AddressAttribute::Local(address),
        ];
        message
    }
}

fn packet_address(index: u32, ether_type: u16, mac: [u8; 6]) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: sockaddr_ll is a socket address of this platform, all zeros are a valid one, and the
    // length is its own.
    unsafe {
        let address = storage.view_as::<libc::sockaddr_ll>();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = ether_type.to_be();
        address.sll_ifindex = index.cast_signed();
        address.sll_halen = 6;
        address.sll_addr[..6].copy_from_slice(&mac);
        SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t)
    }
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn an_address_with_a_label_belongs_to_its_interface() {
        let own_namespace = std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("run as root");
            let script = "ip link add lan type veth peer name far; ip link set lan up; ip link set far up; \
                ip address add 192.0.2.2/24 dev lan label lan:1; \
                for _ in $(seq 300); do ip link show lan | grep -q 'state UP' && exit; sleep 0.1; done; exit 1";
            assert!(
                std::process::Command::new("sh")
                    .args(["-ec", script])
                    .status()
                    .expect("sh")
                    .success()
            );
            Subnets::read()
                .expect("readable")
                .interface_for([192, 0, 2, 9].into())
                .map(|it| it.name.clone())
        });
        assert_eq!(
            own_namespace.join().expect("no panic").as_deref(),
            Ok("lan")
        );
    }
}
