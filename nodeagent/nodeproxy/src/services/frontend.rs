//! Where clients connect, and where their connections go.

use std::collections::HashSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

/// Seconds for which a client stays with its endpoint.
pub type Seconds = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    pub const ALL: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

    /// Parses the protocol name that Services and EndpointSlices use. The default is TCP.
    pub fn parse(name: Option<&str>) -> Option<Protocol> {
        match name {
            None | Some("" | "TCP") => Some(Protocol::Tcp),
            Some("UDP") => Some(Protocol::Udp),
            Some("SCTP") => Some(Protocol::Sctp),
            Some(_) => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
            Protocol::Sctp => "SCTP",
        }
    }

    pub fn number(self) -> u8 {
        let number = match self {
            Protocol::Tcp => libc::IPPROTO_TCP,
            Protocol::Udp => libc::IPPROTO_UDP,
            Protocol::Sctp => libc::IPPROTO_SCTP,
        };
        number as u8
    }
}

/// One address, protocol and port of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Frontend {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

impl Frontend {
    pub fn socket(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.port)
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.socket(), self.protocol.name())
    }
}

/// What becomes of new connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// To any of these: each once, and never none. In the kernel each has its index in this list as
    /// its number.
    Endpoints(Vec<SocketAddr>),
    /// Nobody serves: clients learn it at once.
    Refuse,
    /// Others serve, but not on this node: clients are to try another.
    Drop,
}

impl Target {
    pub fn endpoints(&self) -> &[SocketAddr] {
        match self {
            Target::Endpoints(endpoints) => endpoints,
            Target::Refuse | Target::Drop => &[],
        }
    }
}

/// What this node does for one frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub target: Target,
    /// For clients from outside the cluster, where they are to reach endpoints of this node only
    /// and keep their addresses.
    pub outside: Option<Target>,
    /// How long a client stays with its endpoint after its last connection.
    pub affinity: Option<Seconds>,
    /// The source ranges that may connect. `None` allows every source.
    pub sources: Option<Vec<IpNet>>,
    /// The address belongs to the cluster alone: what the Service has no port for is refused there.
    pub cluster_ip: bool,
    /// Endpoints on this node. They may be clients of their own Service.
    pub local: Vec<IpAddr>,
    /// For UDP, the endpoints that still respond, whether or not they get new clients. Flows to any
    /// other endpoint are routed anew.
    pub serving: Vec<SocketAddr>,
}

impl Route {
    /// Everybody whom a new client may get.
    pub fn endpoints(&self) -> impl Iterator<Item = &SocketAddr> {
        self.target
            .endpoints()
            .iter()
            .chain(self.outside.iter().flat_map(Target::endpoints))
    }

    /// Whether a client that has this endpoint may keep it. What a connection goes to has to be
    /// there for new ones too; a client of UDP stays as long as it gets replies.
    pub fn keeps(&self, protocol: Protocol, endpoint: &SocketAddr) -> bool {
        match protocol {
            Protocol::Udp => self.serving.binary_search(endpoint).is_ok(),
            Protocol::Tcp | Protocol::Sctp => self.endpoints().any(|other| other == endpoint),
        }
    }

    /// Whether no client of `other` has to go elsewhere.
    pub fn serves_all_of(&self, other: &Route) -> bool {
        let present: HashSet<&SocketAddr> = self.endpoints().chain(&self.serving).collect();
        other
            .endpoints()
            .chain(&other.serving)
            .all(|endpoint| present.contains(endpoint))
    }
}
