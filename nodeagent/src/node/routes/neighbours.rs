//! The released form of routes, for nodes that all share a link.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::{Error, Kernel, Way, Ways, ways};

/// A destination and the address that it is reached by.
pub type Routes = BTreeMap<Cidr, IpAddr>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr {
    pub address: IpAddr,
    pub length: u8,
}

/// [`ways`] without tunnels.
pub fn wanted<'a>(own_name: &str, own_ips: &[IpAddr], nodes: impl Iterator<Item = &'a Node>) -> Routes {
    let route = |(subnet, Way::Link(ip) | Way::Tunnel(ip)): (IpNet, Way)| {
        (Cidr { address: subnet.addr(), length: subnet.prefix_len() }, ip)
    };
    ways(own_name, own_ips, None, nodes).into_iter().map(route).collect()
}

/// A [`Kernel`] for [`Routes`].
pub struct Programmer(Kernel);

impl Programmer {
    /// Opens the socket and reads the routes that an earlier agent left.
    pub async fn start() -> Result<Programmer, Error> {
        let mut kernel = Kernel::start()?;
        kernel.read().await?;
        Ok(Programmer(kernel))
    }

    /// Makes the kernel's table show exactly `wanted` among our routes.
    pub async fn apply(&mut self, wanted: &Routes) -> Result<(), Error> {
        let mut links = Ways::new();
        for (cidr, ip) in wanted {
            links.insert(IpNet::new(cidr.address, cidr.length).map_err(io::Error::other)?, Way::Link(*ip));
        }
        self.0.apply(&links, None, None).await
    }
}
