//! Which of its addresses the machine has in the cluster: the one that it is told or had before,
//! the one by which it reaches the servers, that of its default route, or its only one. Else the
//! user is asked. That address is of the cluster's primary family. With dual stack the machine has
//! one of the second family too, if it can.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use clap::Args;
use keelson_formats::family::Family;
use keelson_objects::names;
use keelson_terminal::{Error, Result};

use super::address::{beside, is_here, of_this_machine, outer_addresses, source_towards};
use super::routes;
use crate::cluster::{Cluster, Layout, Network, OfFamily, PerFamily, Ranges, servers};

const REACH: Duration = Duration::from_secs(2);

#[derive(Args, Default)]
pub struct Addresses {
    /// IP address of this node; with dual stack one of each family [default: the source address
    /// towards the servers, or that of the default route]
    #[arg(long, value_name = "ADDRESS[,ADDRESS]", value_parser = |text: &str| PerFamily::parse(text, single))]
    node_ip: Option<PerFamily<IpAddr>>,

    /// IP address at which nodes and pods reach this server's API [default: the node's address]
    #[arg(long, value_name = "ADDRESS", value_parser = single)]
    pub advertise_address: Option<IpAddr>,

    /// One IP address for the API of all servers, free and in their subnet, or `none`. Servers that
    /// join take it over
    #[arg(long, value_name = "ADDRESS", value_parser = virtual_ip)]
    virtual_ip: Option<VirtualIp>,

    /// Additional host name or IP address in the API server's certificate. May be repeated;
    /// replaces earlier ones
    #[arg(long = "tls-san", value_name = "NAME", value_delimiter = ',', value_parser = subject_name)]
    tls_sans: Vec<String>,

    /// Go on even if the cluster's address ranges overlap a network of this machine
    #[arg(long)]
    allow_overlap: bool,
}

fn single(text: &str) -> Result<IpAddr, String> {
    let is_usable = |address: &IpAddr| match address {
        _ if address.is_unspecified() || address.is_multicast() => false,
        IpAddr::V4(address) => !address.is_broadcast(),
        IpAddr::V6(address) => {
            !address.is_unicast_link_local() && address.to_ipv4_mapped().is_none()
        }
    };
    text.parse()
        .ok()
        .filter(is_usable)
        .ok_or_else(|| "write the IP address of one machine, not a link-local one".to_owned())
}

#[derive(Clone, Copy)]
struct VirtualIp(Option<IpAddr>);

fn virtual_ip(text: &str) -> Result<VirtualIp, String> {
    match text {
        "none" => Ok(VirtualIp(None)),
        _ => single(text)
            .map(|address| VirtualIp(Some(address)))
            .map_err(|_| "write an IP address, or none".to_owned()),
    }
}

fn subject_name(text: &str) -> Result<String, String> {
    let name = text.to_ascii_lowercase();
    let is_name = names::dns1123_subdomain(name.strip_prefix("*.").unwrap_or(&name)).is_empty();
    match is_name || name.parse::<IpAddr>().is_ok() {
        true => Ok(name),
        false => Err("write a host name or an address, without scheme and port".to_owned()),
    }
}

impl Addresses {
    /// `--node-ip`, if the machine has it.
    pub fn given(&self) -> Result<Option<PerFamily<IpAddr>>> {
        match self
            .node_ip
            .into_iter()
            .flat_map(PerFamily::iter)
            .find(|address| !is_here(*address))
        {
            Some(address) => Err(lacking(address)),
            None => Ok(self.node_ip),
        }
    }

    /// Returns the IP families for a new cluster that is given no ranges: the families of
    /// `--node-ip`, or else IPv4 unless the machine has only IPv6.
    pub fn families(&self) -> PerFamily<Family> {
        if let Some(given) = self.node_ip {
            return given.families();
        }
        let found = outer_addresses();
        let has_only_ipv6 = !found.is_empty()
            && found.iter().all(|(_, address)| address.is_ipv6())
            && of_this_machine(Family::V4).is_loopback();
        PerFamily::one(if has_only_ipv6 {
            Family::V6
        } else {
            Family::V4
        })
    }

    /// Whether the machine can take the ranges that are new to it. With those that it had `before`
    /// it starts in any case.
    pub fn refuse_ranges(&self, ranges: &Ranges, before: Option<Ranges>) -> Result<()> {
        let is_new = |family| ranges.has(family) && before.is_none_or(|before| !before.has(family));
        if is_new(Family::V6) {
            super::need_ipv6()?;
        }
        if self.allow_overlap || !ranges.pods.families().iter().any(is_new) {
            return Ok(());
        }
        let mut routes = routes::routes()?;
        routes.retain(|route| is_new(route.network.family()));
        ranges.refuse_overlap(&routes)
    }

    /// Settles the cluster's addresses. What is not given stays as it was.
    pub fn give(&self, layout: &Layout, cluster: &mut Cluster) -> Result<()> {
        if cluster.network == Network::Namespaces
            && (self.node_ip.is_some() || self.advertise_address.is_some())
        {
            return Err(
                Error::new("nodes in namespaces have addresses of their own")
                    .hint("leave --node-ip and --advertise-address out"),
            );
        }
        if cluster.is_behind_nat() {
            cluster.second_address = choose_second_address(cluster);
            cluster.advertise_address = self.advertise_address.or(cluster.advertise_address);
            return Ok(());
        }
        let primary = cluster.ranges.primary();
        // The flag replaces both addresses.
        cluster.second_address_is_given &= self.node_ip.is_none();
        for address in self.given()?.into_iter().flat_map(PerFamily::iter) {
            match address.family() {
                family if family == primary => {
                    (cluster.address, cluster.address_is_given) = (Some(address), true)
                }
                family if cluster.ranges.has(family) => {
                    (cluster.second_address, cluster.second_address_is_given) =
                        (Some(address), true);
                }
                // A worker may be told its address before the cluster has the family.
                _ if !cluster.is_server()
                    && self.node_ip.is_some_and(|given| given.second.is_some()) => {}
                family => {
                    return Err(Error::new(format!(
                        "--node-ip {address} is of {family}, and the cluster has no such ranges"
                    ))
                    .hint(format!(
                        "leave it out, or append an {family} range to --cluster-cidr on a server"
                    )));
                }
            }
        }
        if let Some(address) = self
            .advertise_address
            .filter(|address| address.family() != primary)
        {
            return Err(Error::new(format!(
                "--advertise-address {address} is not of {primary}, the cluster's primary family"
            )));
        }
        cluster.address = Some(choose_address(layout, cluster)?);
        cluster.second_address = choose_second_address(cluster);
        let advertised = self.advertise_address.or(cluster.advertise_address);
        cluster.advertise_address = advertised.filter(|address| Some(*address) != cluster.address);
        if let Some(VirtualIp(given)) = self.virtual_ip.filter(|_| cluster.is_server()) {
            // One that is in force is not checked again: the cluster starts with a cable unplugged
            // too.
            if let Some(address) = given.filter(|_| given != cluster.virtual_ip) {
                keelson_virtual_ip::check(address).map_err(|why| {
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

/// Loopback for a machine that is on no network. Blocks for seconds if the machine has lost its
/// address and its servers.
pub fn choose_address(layout: &Layout, cluster: &Cluster) -> Result<IpAddr> {
    match cluster.address {
        Some(address) if cluster.is_behind_nat() => return Ok(address),
        Some(address)
            if is_here(address) && (cluster.address_is_given || !address.is_loopback()) =>
        {
            return Ok(address);
        }
        Some(address) if cluster.address_is_given => return Err(lacking(address)),
        _ => {}
    }
    let servers = servers::known(layout);
    if let Some(before) = cluster
        .address
        .filter(|_| !cluster.is_alone() && !servers.is_empty())
    {
        let mut addresses = servers
            .iter()
            .map(|server| SocketAddr::new(server.address, server.ports().api));
        let reached = addresses.find(|socket| TcpStream::connect_timeout(socket, REACH).is_ok());
        return reached
            .and_then(|socket| source_towards(socket.ip()))
            .ok_or_else(|| lacking(before));
    }
    let family = cluster.ranges.primary();
    let routed = of_this_machine(family);
    if !routed.is_loopback() || cluster.network == Network::Namespaces {
        return Ok(routed);
    }
    // A cluster that is there starts in any case: nobody may be at the terminal.
    without_a_route(&outer_addresses(), family)
        .or_else(|error| cluster.address.map(|_| routed).ok_or(error))
}

/// With dual stack: the one that the machine was told or had before, one beside its first address,
/// or that of the default route.
pub fn choose_second_address(cluster: &Cluster) -> Option<IpAddr> {
    let family = cluster
        .ranges
        .pods
        .second
        .filter(|_| cluster.network == Network::Host)?
        .family();
    if cluster.is_behind_nat() {
        return Some(keelson_mesh::overlay_address(
            &cluster.machine_name(),
            family == Family::V6,
        ));
    }
    let is_offered = |address: &IpAddr| {
        outer_addresses()
            .iter()
            .any(|(_, candidate)| candidate == address)
    };
    let kept = cluster
        .second_address
        .filter(|address| cluster.second_address_is_given || is_offered(address));
    kept.or_else(|| beside(cluster.address?, family))
        .or_else(|| Some(of_this_machine(family)).filter(is_offered))
}

fn without_a_route(candidates: &[(String, IpAddr)], family: Family) -> Result<IpAddr> {
    let fitting: Vec<_> = candidates
        .iter()
        .filter(|(_, address)| address.family() == family)
        .cloned()
        .collect();
    match fitting[..] {
        [(_, only)] => Ok(only),
        [] if candidates.is_empty() => Ok(family.loopback()),
        [] => Err(Error::new(format!(
            "this machine has no {family} address, and the cluster's first ranges are of {family}"
        ))
        .hint(
            "put ranges of the machine's family first, or keep the cluster within the machine: --network namespaces",
        )),
        _ => Err(Error::new("this machine has several addresses and no default route: by which do others reach it?")
            .hint(offer(&fitting, family))),
    }
}

fn lacking(address: IpAddr) -> Error {
    Error::new(format!("this machine does not have the address {address}"))
        .hint(offer(&outer_addresses(), address.family()))
}

fn offer(candidates: &[(String, IpAddr)], family: Family) -> String {
    let fitting = candidates
        .iter()
        .filter(|(_, address)| address.family() == family);
    let flags: Vec<String> = fitting
        .map(|(interface, address)| format!("--node-ip {address} ({interface})"))
        .collect();
    if flags.is_empty() {
        "connect it to its network".to_owned()
    } else {
        format!("say {}", flags.join(" or "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_route_the_only_address_is_taken_or_the_user_is_asked() {
        let table = [
            (&[][..], "127.0.0.1"),
            (&["2001:db8::1", "192.0.2.1"], "192.0.2.1"),
            (&["2001:db8::1"], "this machine has no IPv4"),
            (&["192.0.2.1", "198.51.100.1"], "this machine has several"),
        ];
        for (addresses, expected) in table {
            let found: Vec<_> = addresses
                .iter()
                .map(|text| ("eth".to_owned(), text.parse().expect("an address")))
                .collect();
            let said = without_a_route(&found, Family::V4)
                .map_or_else(|error| error.to_string(), |address| address.to_string());
            assert!(said.starts_with(expected), "{said}");
        }
    }

    #[test]
    fn flags_take_only_what_can_work() {
        let unusable = [
            "0.0.0.0",
            "::",
            "fe80::1",
            "::ffff:192.0.2.1",
            "224.0.0.1",
            "blue",
        ];
        assert!(unusable.iter().all(|text| single(text).is_err()));
        assert!(
            ["API.example", "*.example", "2001:db8::1"]
                .iter()
                .all(|text| subject_name(text).is_ok())
        );
        assert!(
            ["", "https://a", "a:6443"]
                .iter()
                .all(|text| subject_name(text).is_err())
        );
    }
}
