//! Chooses the upstream DNS servers for a name: the node's own servers, or the servers for a
//! particular domain.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_corefile::Upstreams;
use parking_lot::Mutex;

use super::super::request::Request;
use crate::domain::{PORT, StubDomain};

/// Where systemd-resolved names the servers that it asks itself.
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";
/// Where it listens: only on the machine, and not in the namespaces of pods and nodes.
const RESOLVED_STUBS: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 53)),
    IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 54)),
];
const REREAD_AFTER: Duration = Duration::from_secs(5);

pub struct Servers {
    resolv_conf: PathBuf,
    /// This server's own addresses: whoever asks them asks in a circle.
    own: Vec<IpAddr>,
    stubs: Vec<StubDomain>,
    of_node: Mutex<Option<(Instant, Arc<Upstreams>)>>,
}

impl Servers {
    pub fn new(resolv_conf: PathBuf, own: Vec<IpAddr>, mut stubs: Vec<StubDomain>) -> Servers {
        // The narrowest domain first.
        stubs.sort_by_key(|stub| std::cmp::Reverse(stub.domain.num_labels()));
        Servers {
            resolv_conf,
            own,
            stubs,
            of_node: Mutex::new(None),
        }
    }

    /// A stub domain of this node comes before the servers that the cluster's rules have `chosen`.
    pub fn of(&self, request: &Request, chosen: Option<Arc<Upstreams>>) -> Arc<Upstreams> {
        if let Some(stub) = self
            .stubs
            .iter()
            .find(|stub| request.labels_before(&stub.domain).is_some())
        {
            return stub.servers.clone();
        }
        if let Some(chosen) = chosen {
            return chosen;
        }
        let mut known = self.of_node.lock();
        let servers = match &*known {
            Some((read, servers)) if read.elapsed() < REREAD_AFTER => return servers.clone(),
            known => {
                let addresses = self.read();
                let same = known
                    .as_ref()
                    .filter(|(_, servers)| servers.addresses == addresses);
                same.map_or_else(|| Upstreams::new(addresses), |(_, servers)| servers.clone())
            }
        };
        *known = Some((Instant::now(), servers.clone()));
        servers
    }

    fn read(&self) -> Box<[SocketAddr]> {
        let text = |path: &Path| keelson_formats::text::read(path).unwrap_or_default();
        let mut servers = nameservers(&text(&self.resolv_conf));
        if !servers.is_empty()
            && servers
                .iter()
                .all(|server| RESOLVED_STUBS.contains(&server.ip()))
        {
            let real = nameservers(&text(Path::new(RESOLVED)));
            servers = if real.is_empty() { servers } else { real };
        }
        servers.retain(|server| !self.own.contains(&server.ip()));
        servers.into()
    }
}

fn nameservers(resolv_conf: &str) -> Vec<SocketAddr> {
    let mut servers = Vec::new();
    for line in resolv_conf.lines() {
        let mut words = line.split_whitespace();
        if words.next() == Some("nameserver") {
            servers.extend(words.next().and_then(nameserver));
        }
    }
    servers
}

/// A router that advertises itself as the name server is written with its link: `fe80::1%eth0`.
fn nameserver(text: &str) -> Option<SocketAddr> {
    let Some((address, link)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, PORT));
    };
    let link = nix::net::if_::if_nametoindex(link)
        .ok()
        .or_else(|| link.parse().ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, link).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_of_its_own_is_read_from_a_flag() {
        let stub: StubDomain = "Corp.Example=10.0.0.53,10.0.0.54:5353,[fd00::1]:53"
            .parse()
            .expect("right");
        assert_eq!(stub.domain.to_string(), "corp.example.");
        let servers: Vec<String> = stub
            .servers
            .addresses
            .iter()
            .map(SocketAddr::to_string)
            .collect();
        assert_eq!(servers, ["10.0.0.53:53", "10.0.0.54:5353", "[fd00::1]:53"]);
        for wrong in [
            "corp.example",
            "=10.0.0.53",
            "corp.example=",
            "corp.example=ns.corp.example",
        ] {
            assert!(wrong.parse::<StubDomain>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn servers_of_ipv6_may_name_their_link() {
        let text = "nameserver fd00::53\nnameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver fe80::3%gone\n";
        let servers: Vec<String> = nameservers(text)
            .iter()
            .map(SocketAddr::to_string)
            .collect();
        assert_eq!(
            servers,
            ["[fd00::53]:53", "[fe80::1%1]:53", "[fe80::2%7]:53"]
        );
    }

    #[test]
    fn nobody_asks_in_a_circle() {
        let directory =
            std::env::temp_dir().join(format!("nodeproxy-servers-{}", std::process::id()));
        std::fs::write(
            &directory,
            "# nameserver 192.0.2.1\nnameserver 10.96.0.10\nnameserver 192.0.2.53\nsearch x\n",
        )
        .expect("written");
        let servers = Servers::new(
            directory.clone(),
            vec![IpAddr::from([10, 96, 0, 10])],
            vec![],
        );
        assert_eq!(
            *servers.read(),
            ["192.0.2.53:53".parse().expect("an address")]
        );
        std::fs::remove_file(directory).expect("removed");
    }
}
