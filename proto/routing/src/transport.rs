//! TCP or UDP, of a listener or a route.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Transport {
    Tcp,
    Udp,
}

pub type ListenerPort = (Transport, u16);

impl Transport {
    pub const ALL: [Transport; 2] = [Transport::Tcp, Transport::Udp];

    /// As listeners and Services have it.
    pub fn name(self) -> &'static str {
        if self == Transport::Tcp { "TCP" } else { "UDP" }
    }

    pub fn named(name: &str) -> Option<Transport> {
        Transport::ALL
            .into_iter()
            .find(|transport| transport.name() == name)
    }

    pub fn route_kind(self) -> &'static str {
        if self == Transport::Tcp {
            "TCPRoute"
        } else {
            "UDPRoute"
        }
    }

    pub fn resource(self) -> &'static str {
        if self == Transport::Tcp {
            "tcproutes"
        } else {
            "udproutes"
        }
    }
}
