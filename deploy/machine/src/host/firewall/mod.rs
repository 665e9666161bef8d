//! What a cluster has in the machine's nftables: the way out of its nodes, and their way past
//! firewalls of others.

mod chains;
mod commands;
mod firewalld;
pub mod host_ports;
mod matching;
mod openings;

use commands::nft;
use ipnet::IpNet;
use keelson_formats::family::Family;
use keelson_nftables::Table;
use keelson_nftables::barriers::{self, Opening, Passage};
use keelson_nftables::dump::{self, Fingerprint};
use keelson_terminal::{Error, Result};
use openings::Closed;
pub use openings::{foreign_rules, has_legacy};

use crate::cluster::{Cluster, Network, OfFamily, Part};

/// What the CNI plugin, the agent and the proxy put into the network where they run; a node's
/// namespace takes its own with it.
const NODE_TABLES: [&str; 11] = [
    "keelson-cni",
    "keelson-dns",
    "keelson-fenced",
    "keelson-nfs",
    "keelson-services",
    "keelson-policies",
    "keelson-policies6",
    "keelson-policies-interim",
    "keelson-pod-ports",
    STRANGERS_TABLE,
    super::reachability::TABLE,
];
const STRANGERS_TABLE: &str = "keelson-strangers";
const FAMILIES: [&str; 3] = ["ip", "ip6", "bridge"];

/// Where nodes and pods have their addresses, as far as the machine forwards for them.
fn networks(cluster: &Cluster) -> Vec<IpNet> {
    let nodes = cluster
        .bridge_families()
        .iter()
        .map(|family| cluster.gateway(family).trunc());
    cluster
        .ranges
        .pods
        .iter()
        .chain(nodes.filter(|_| cluster.network == Network::Namespaces))
        .collect()
}

/// Under it a cluster's rules are found in the tables of others. Those of a node that is the
/// machine itself are its agent's.
fn rules_name(cluster: &Cluster) -> String {
    if cluster.network == Network::Host {
        "keelson".to_owned()
    } else {
        cluster.bridge()
    }
}

/// Puts back what others flush of the machine's nftables, or replace by a saved ruleset. `written`
/// is kept between calls.
pub fn restore(cluster: &Cluster, written: &mut Option<Vec<Fingerprint>>) -> Result<()> {
    if written.is_some() && *written == fingerprints(cluster) {
        return open_policies(cluster);
    }
    write_table(cluster)?;
    *written = fingerprints(cluster);
    open_policies(cluster)
}

/// Returns `None` if one of the cluster's tables is missing.
pub fn fingerprints(cluster: &Cluster) -> Option<Vec<Fingerprint>> {
    let of_family = |family| {
        let family = if family == Family::V4 {
            keelson_nftables::Family::Ipv4
        } else {
            keelson_nftables::Family::Ipv6
        };
        dump::fingerprint(&Table::new(family, nft_table(cluster)), None).ok()?
    };
    table_families(cluster).map(of_family).collect()
}

/// What has to get through: all that is forwarded for pods, and their way to the servers that they
/// need on this machine.
fn passages(cluster: &Cluster) -> Vec<Passage> {
    let [tcp, udp] = [nix::libc::IPPROTO_TCP as u8, nix::libc::IPPROTO_UDP as u8];
    let (ports, mut openings) = (cluster.ports(), Vec::new());
    if cluster.network == Network::Host {
        let dns = cluster
            .networking
            .has(Part::Dns)
            .then_some(cluster.dns_address());
        let api = cluster
            .advertise_address
            .or(cluster.address)
            .filter(|_| cluster.is_server());
        openings.extend(
            [(dns, tcp, 53), (dns, udp, 53), (api, tcp, ports.api)]
                .into_iter()
                .filter_map(|(address, protocol, port)| {
                    Some(Opening {
                        from: cluster.ranges.pods.of(address?.family())?,
                        address: address?,
                        protocol,
                        port,
                    })
                }),
        );
    } else {
        // Nodes find the API server at the machine's address on their bridge.
        let (address, from) = (
            cluster.api_on_bridge(),
            cluster.gateway(cluster.ranges.primary()).trunc(),
        );
        openings.extend([ports.api, ports.api_grpc].map(|port| Opening {
            from,
            address,
            protocol: tcp,
            port,
        }));
    }
    networks(cluster)
        .into_iter()
        .map(Passage::Network)
        .chain(openings.into_iter().map(Passage::Opening))
        .collect()
}

/// The chains of nftables whose policy drops.
fn open_policies(cluster: &Cluster) -> Result<()> {
    if cluster.network == Network::Host {
        // The node's agent and its proxy do it.
        return Ok(());
    }
    let opened = barriers::let_through(&rules_name(cluster), &passages(cluster));
    opened.map_err(|error| Error::tried("open this machine's firewall for the nodes", error))
}

/// The kernel's two packet filters.
#[derive(Clone, Copy)]
pub enum Filter {
    Nftables,
    Legacy,
}

fn closed(cluster: &Cluster, filter: Filter) -> Vec<Closed> {
    let (name, passages) = (rules_name(cluster), passages(cluster));
    match filter {
        Filter::Nftables => openings::closed_in_nftables(&name, &passages),
        // A table that cannot be listed is mostly an empty one. `doctor` tries the way itself.
        Filter::Legacy => table_families(cluster)
            .flat_map(|family| {
                openings::closed_in_legacy(&name, &passages, family).unwrap_or_default()
            })
            .collect(),
    }
}

fn problem(closed: &Closed) -> String {
    format!(
        "the firewall rejects the packets of pods in {}; type: {}",
        closed.name,
        closed.to_type()
    )
}

pub fn firewalld_problem(cluster: &Cluster) -> Option<String> {
    let bridge = if cluster.network == Network::Host {
        cluster.pod_bridge().to_owned()
    } else {
        cluster.bridge()
    };
    firewalld::problem(&networks(cluster), &bridge)
}

/// Opens the chains that reject by a rule, and those of the legacy iptables. Returns the problems
/// that are left.
pub fn open(cluster: &Cluster, filter: Filter) -> Vec<String> {
    let mut closed = closed(cluster, filter);
    closed.retain(|chain| chain.open().is_err());
    closed.iter().map(problem).collect()
}

/// What keeps pods from each other and the world now, each with what to type. It changes nothing.
pub fn problems(cluster: &Cluster) -> Vec<String> {
    let closed = [Filter::Nftables, Filter::Legacy]
        .into_iter()
        .flat_map(|filter| closed(cluster, filter));
    closed
        .map(|chain| problem(&chain))
        .chain(firewalld_problem(cluster))
        .collect()
}

/// Removes all of it.
pub fn remove(cluster: &Cluster) -> Result<()> {
    let mut tables = vec![nft_table(cluster)];
    if cluster.network == Network::Host {
        tables.extend(NODE_TABLES.map(str::to_owned));
    }
    barriers::take_back(&rules_name(cluster))
        .map_err(|error| Error::tried("close the firewall again", error))?;
    openings::remove_from_legacy(&rules_name(cluster))?;
    remove_tables(&tables);
    Ok(())
}

/// Removes the agent's filter of strangers, for a release that would not keep it current. No agent
/// that writes it may run.
pub fn admit_strangers(cluster: &Cluster) {
    if cluster.drops_strangers() {
        remove_tables(&[STRANGERS_TABLE.to_owned()]);
    }
}

fn remove_tables(tables: &[String]) {
    for family in FAMILIES {
        // Made first, so that each can be deleted. An error says that the kernel has no such
        // family.
        let each = tables
            .iter()
            .map(|table| format!("add table {family} {table}\ndelete table {family} {table}\n"));
        let _ = nft(&each.collect::<String>());
    }
}

/// Makes what is missing. A firewall that stays closed is no reason not to start: [`problems`]
/// names it.
pub fn ensure(cluster: &Cluster) -> Result<()> {
    write_table(cluster)?;
    open_policies(cluster)?;
    for filter in [Filter::Nftables, Filter::Legacy] {
        open(cluster, filter);
    }
    Ok(())
}

/// What is for a Service and has not found it on the node goes nowhere, also while the node has no
/// rules for Services yet.
///
/// Nodes in namespaces reach what the machine reaches, also past firewalls of others. To pods they
/// speak under their own addresses. The machine's neighbors cannot route to their pods.
fn write_table(cluster: &Cluster) -> Result<()> {
    nft(&table_families(cluster)
        .map(|family| script(cluster, family))
        .collect::<String>())
}

fn table_families(cluster: &Cluster) -> impl Iterator<Item = Family> {
    if cluster.network == Network::Host {
        cluster.ranges.pods.families()
    } else {
        cluster.bridge_families()
    }
    .iter()
}

fn script(cluster: &Cluster, family: Family) -> String {
    let (table, ip) = (
        nft_table(cluster),
        if family == Family::V4 { "ip" } else { "ip6" },
    );
    let (pods, services) = (
        cluster.ranges.pods.of(family),
        cluster.ranges.services.of(family),
    );
    let drop = |condition: &str| {
        services
            .map(|range| format!("{condition} {ip} daddr {range} drop"))
            .unwrap_or_default()
    };
    let chain = |hook: &str, kind: &str, priority: &str, rule: String| {
        format!(
            "chain {hook} {{\ntype {kind} hook {hook} priority {priority}; policy accept;\n{rule}\n}}\n"
        )
    };
    let chains = match cluster.network {
        Network::Host => {
            chain("forward", "filter", "filter", drop(""))
                + &chain("output", "filter", "filter", drop("oifname != lo"))
        }
        Network::Namespaces => {
            let subnet = cluster.gateway(family).trunc();
            let bridge = cluster.bridge();
            let from_neighbors = |range| {
                format!(
                    "\nmeta iiftype ether iifname != {bridge} {ip} daddr {range} ct state new drop"
                )
            };
            let strangers = String::from_iter(pods.into_iter().chain(services).map(from_neighbors));
            let pods = pods.map(|range| format!(", {range}")).unwrap_or_default();
            let masquerade =
                format!("{ip} saddr {subnet} {ip} daddr != {{ {subnet}{pods} }} masquerade");
            chain(
                "forward",
                "filter",
                "filter",
                drop(&format!("iifname {bridge}")) + &strangers,
            ) + &chain("postrouting", "nat", "srcnat", masquerade)
        }
    };
    format!(
        "table {ip} {table} {{}}\ndelete table {ip} {table}\ntable {ip} {table} {{\n{chains}}}\n"
    )
}

fn nft_table(cluster: &Cluster) -> String {
    format!("keelson{}-nodes", cluster.slot)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn run(line: &str) -> String {
        let mut words = line.split(' ');
        let output = Command::new(words.next().expect("a program"))
            .args(words)
            .output()
            .expect(line);
        assert!(
            output.status.success(),
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("text")
    }

    #[test]
    fn pods_get_past_a_last_rule_that_rejects_and_past_the_legacy_iptables() {
        for (iptables, closing) in [
            (
                "iptables-nft",
                "-A INPUT -j REJECT --reject-with icmp-host-prohibited",
            ),
            ("iptables-legacy", "-A INPUT -j DROP"),
            ("iptables-legacy", "-P INPUT DROP"),
        ] {
            let test = move || {
                unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
                if !Command::new(iptables)
                    .arg("-S")
                    .output()
                    .is_ok_and(|listed| listed.status.success())
                {
                    return assert_eq!(
                        iptables, "iptables-legacy",
                        "only that may be missing from a kernel"
                    );
                }
                run("ip link set lo up");
                run("ip address add 10.96.0.10/32 dev lo");
                run("ip address add 10.244.0.5/32 dev lo");
                run(&format!("{iptables} {closing}"));
                run(&format!("{iptables} -A FORWARD -i wan0 -j DROP"));
                run(&format!(
                    "{iptables} {}",
                    closing.replace("INPUT", "FORWARD")
                ));
                let (before, cluster) = (
                    run(&format!("{iptables} -S")),
                    Cluster::new(0, Network::Host, 1, 1, "/".into()),
                );
                let arrives = |from: &str, to: &str| {
                    let server = UdpSocket::bind(to).expect("a socket");
                    server.set_nonblocking(true).expect("not blocking");
                    UdpSocket::bind((from, 0))
                        .expect("a socket")
                        .send_to(b"x", to)
                        .expect("sent");
                    // What goes by the loopback is there when it was sent.
                    server.recv(&mut [0; 1]).is_ok()
                };
                assert!(!arrives("10.244.0.5", "10.96.0.10:53"));
                assert_eq!(problems(&cluster).len(), 2, "{iptables} {closing}");
                for _ in 0..2 {
                    ensure(&cluster).expect("opened");
                    assert_eq!(
                        run(&format!("{iptables} -S")).matches("-j ACCEPT").count(),
                        4
                    );
                }
                assert_eq!(problems(&cluster), [""; 0]);
                assert!(
                    run(&format!("{iptables} -S FORWARD 1")).contains("wan0"),
                    "what was denied stays denied"
                );
                assert!(arrives("10.244.0.5", "10.96.0.10:53"));
                assert!(
                    !arrives("10.244.0.5", "10.96.0.10:54")
                        && !arrives("10.96.0.10", "10.96.0.10:53")
                );
                remove(&cluster).expect("removed");
                assert_eq!(run(&format!("{iptables} -S")), before);
            };
            std::thread::spawn(test).join().expect("the test");
        }
    }

    /// Runs in its own network namespace, where a datagram to any address would leave by one link.
    #[test]
    fn a_machine_that_is_a_node_sends_nothing_of_services_away() {
        let test = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
            for line in [
                "ip link set lo up",
                "ip link add eth0 type veth peer name outside",
                "ip link set outside up",
                "ip link set eth0 up",
                "ip address add 198.18.0.2/24 dev eth0",
                "ip route add default dev eth0",
                "ip address add 2001:db8::2/64 dev eth0 nodad",
                "ip -6 route add default dev eth0",
                "nft add table ip counting",
                "nft add chain ip counting leaving { type filter hook postrouting priority 300 ; }",
                "nft add rule ip counting leaving udp dport 9 counter",
            ] {
                run(line);
            }
            let mut cluster = Cluster::new(0, Network::Host, 1, 1, "/opt/keelson".into());
            cluster.ranges.pods.second = "fd00:1::/56".parse().ok();
            cluster.ranges.services.second = "fd00:2::/112".parse().ok();
            ensure(&cluster).expect("written");
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
            socket.send_to(b"x", "10.97.0.1:9").expect("sent");
            assert!(run("nft list table ip counting").contains("packets 1 "));
            socket.send_to(b"x", "10.96.77.77:9").expect_err("dropped");
            assert!(run("nft list table ip counting").contains("packets 1 "));
            let socket = UdpSocket::bind("[::]:0").expect("a socket");
            socket.send_to(b"x", "[fd00:3::7]:9").expect("sent");
            socket.send_to(b"x", "[fd00:2::7]:9").expect_err("dropped");
        };
        std::thread::spawn(test).join().expect("the test");
    }
}
