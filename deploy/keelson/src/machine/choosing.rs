//! Which of its addresses the machine has in the cluster: the one that it is told or had before, the one by which it reaches the
//! servers, that of its default route, or its only one. Else the user is asked.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use clap::Args;
use keelson_objects::names;

use super::address::{candidates, is_here, of_this_machine};
use crate::cluster::{Cluster, Network};
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::ranges::Ranges;
use crate::servers;

const REACH: Duration = Duration::from_secs(2);

#[derive(Args, Default)]
pub struct Addresses {
    /// IPv4 address of this node [default: the source address towards the servers, or that of the default route]
    #[arg(long, value_name = "ADDRESS", value_parser = single)]
    node_ip: Option<IpAddr>,

    /// IP address at which nodes and pods reach this server's API [default: the node's address]
    #[arg(long, value_name = "ADDRESS", value_parser = single)]
    advertise_address: Option<IpAddr>,

    /// One IPv4 address for the API of all servers, free and in their subnet, or `none`. Servers that join take it over
    #[arg(long, value_name = "ADDRESS", value_parser = virtual_ip)]
    virtual_ip: Option<VirtualIp>,

    /// Additional host name or IP address in the API server's certificate. May be repeated; replaces earlier ones
    #[arg(long = "tls-san", value_name = "NAME", value_delimiter = ',', value_parser = subject_name)]
    tls_sans: Vec<String>,

    /// Go on even if the cluster's address ranges overlap a network of this machine
    #[arg(long)]
    allow_overlap: bool,
}

fn single(text: &str) -> std::result::Result<IpAddr, String> {
    match text.parse::<Ipv4Addr>() {
        Ok(address) if !(address.is_unspecified() || address.is_multicast() || address.is_broadcast()) => {
            Ok(address.into())
        }
        _ => Err("write the IPv4 address of one machine".to_owned()),
    }
}

#[derive(Clone, Copy)]
struct VirtualIp(Option<IpAddr>);

fn virtual_ip(text: &str) -> std::result::Result<VirtualIp, String> {
    match text {
        "none" => Ok(VirtualIp(None)),
        _ => single(text)
            .map(|address| VirtualIp(Some(address)))
            .map_err(|_| "write an IPv4 address, or none".to_owned()),
    }
}

fn subject_name(text: &str) -> std::result::Result<String, String> {
    let name = text.to_ascii_lowercase();
    let is_name = names::dns1123_subdomain(name.strip_prefix("*.").unwrap_or(&name)).is_empty();
    match is_name || name.parse::<IpAddr>().is_ok() {
        true => Ok(name),
        false => Err("write a host name or an address, without scheme and port".to_owned()),
    }
}

impl Addresses {
    /// `--node-ip`, if the machine has it.
    pub fn given(&self) -> Result<Option<IpAddr>> {
        match self.node_ip {
            Some(address) if !is_here(address) => Err(lacking(address)),
            given => Ok(given),
        }
    }

    /// For a machine that has no cluster yet. One that is there starts in any case.
    pub fn refuse_overlap(&self, layout: &Layout, ranges: &Ranges) -> Result<()> {
        if self.allow_overlap || layout.cluster_file().exists() {
            return Ok(());
        }
        ranges.refuse_overlap(&super::routes()?)
    }

    /// Settles the cluster's addresses. What is not given stays as it was.
    pub fn give(&self, layout: &Layout, cluster: &mut Cluster) -> Result<()> {
        if cluster.network == Network::Namespaces && self.node_ip.or(self.advertise_address).is_some() {
            return Err(Error::new("nodes in namespaces have addresses of their own")
                .hint("leave --node-ip and --advertise-address out"));
        }
        if let Some(address) = self.given()? {
            (cluster.address, cluster.address_is_given) = (Some(address), true);
        }
        cluster.address = Some(choose_address(layout, cluster)?);
        let advertised = self.advertise_address.or(cluster.advertise_address);
        cluster.advertise_address = advertised.filter(|address| Some(*address) != cluster.address);
        if let Some(VirtualIp(given)) = self.virtual_ip.filter(|_| cluster.is_server()) {
            // One that is in force is not checked again: the cluster starts with a cable unplugged too.
            if let Some(address) = given.filter(|_| given != cluster.virtual_ip) {
                keelson_failover::check(address).map_err(|why| {
                    Error::new(format!("this machine cannot hold the virtual IP {address}: {why}"))
                        .hint("choose an address of the servers' subnet that no machine has and no DHCP server assigns")
                })?;
            }
            cluster.virtual_ip = given;
        }
        if !self.tls_sans.is_empty() {
            cluster.tls_sans.clone_from(&self.tls_sans);
        }
        Ok(())
    }
}

/// Loopback for a machine that is on no network. Blocks for seconds if the machine has lost its address and its servers.
pub fn choose_address(layout: &Layout, cluster: &Cluster) -> Result<IpAddr> {
    match cluster.address {
        Some(address) if is_here(address) && (cluster.address_is_given || !address.is_loopback()) => {
            return Ok(address);
        }
        Some(address) if cluster.address_is_given => return Err(lacking(address)),
        _ => {}
    }
    let servers = servers::known(layout);
    if let Some(before) = cluster.address.filter(|_| !cluster.is_alone() && !servers.is_empty()) {
        let mut doors = servers.iter().map(|server| SocketAddr::new(server.address, server.ports().api));
        let reaching = doors.find_map(|door| TcpStream::connect_timeout(&door, REACH).ok()?.local_addr().ok());
        return reaching.map(|own| own.ip()).ok_or_else(|| lacking(before));
    }
    let routed = of_this_machine();
    if !routed.is_loopback() || cluster.network == Network::Namespaces {
        return Ok(routed);
    }
    // A cluster that is there starts in any case: nobody may be at the terminal.
    without_a_route(&candidates()).or_else(|question| cluster.address.map(|_| routed).ok_or(question))
}

fn without_a_route(candidates: &[(String, IpAddr)]) -> Result<IpAddr> {
    let four: Vec<IpAddr> = candidates.iter().map(|(_, address)| *address).filter(IpAddr::is_ipv4).collect();
    match four[..] {
        [only] => Ok(only),
        [] if candidates.is_empty() => Ok(Ipv4Addr::LOCALHOST.into()),
        [] => Err(Error::new("this machine has only IPv6 addresses, and nodes speak IPv4 with each other").hint(format!(
            "give it a private one, such as by `ip address add 192.168.77.1/24 dev {}`; or keep the cluster within the machine: \
             --network namespaces",
            candidates[0].0
        ))),
        _ => Err(Error::new("this machine has several addresses and no default route: by which do others reach it?")
            .hint(offer(candidates))),
    }
}

fn lacking(address: IpAddr) -> Error {
    Error::new(format!("this machine does not have the address {address}")).hint(offer(&candidates()))
}

fn offer(candidates: &[(String, IpAddr)]) -> String {
    let four = candidates.iter().filter(|(_, address)| address.is_ipv4());
    let flags: Vec<String> = four.map(|(interface, address)| format!("--node-ip {address} ({interface})")).collect();
    if flags.is_empty() { "connect it to its network".to_owned() } else { format!("say {}", flags.join(" or ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_route_the_only_address_is_taken_or_the_user_is_asked() {
        let table = [
            (&[][..], "127.0.0.1"),
            (&["2001:db8::1", "192.0.2.1"], "192.0.2.1"),
            (&["2001:db8::1"], "this machine has only IPv6"),
            (&["192.0.2.1", "198.51.100.1"], "this machine has several"),
        ];
        for (addresses, expected) in table {
            let found: Vec<_> =
                addresses.iter().map(|text| ("eth".to_owned(), text.parse().expect("an address"))).collect();
            let said = without_a_route(&found).map_or_else(|error| error.to_string(), |address| address.to_string());
            assert!(said.starts_with(expected), "{said}");
        }
    }

    #[test]
    fn flags_take_only_what_can_work() {
        assert!(["0.0.0.0", "::1", "224.0.0.1", "blue"].iter().all(|text| single(text).is_err()));
        assert!(["API.example", "*.example", "2001:db8::1"].iter().all(|text| subject_name(text).is_ok()));
        assert!(["", "https://a", "a:6443"].iter().all(|text| subject_name(text).is_err()));
    }
}
