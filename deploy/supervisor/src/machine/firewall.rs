//! What a cluster has in the machine's nftables: the way out of its nodes, and their way past firewalls of others.

use std::time::Duration;

use ipnet::IpNet;
use keelson_cli::{Error, Result};
use keelson_formats::family::Family;
use keelson_nftables::barriers::{self, Door, Passage};
use keelson_nftables::dump;

use crate::cluster::{Cluster, Network};

/// What the CNI plugin and the node proxy put into the network where they run; a node's namespace takes its own with it.
const NODE_TABLES: [&str; 6] =
    ["keelson-cni", "keelson-dns", "keelson-services", "keelson-policies", "keelson-policies6", "keelson-pod-ports"];
const FAMILIES: [&str; 3] = ["ip", "ip6", "bridge"];

/// Where nodes and pods have their addresses, as far as the machine forwards for them.
pub fn networks(cluster: &Cluster) -> Vec<IpNet> {
    let nodes = cluster.bridge_families().iter().map(|family| cluster.gateway(family).trunc());
    cluster.ranges.pods.iter().chain(nodes.filter(|_| cluster.network == Network::Namespaces)).collect()
}

/// Under it a cluster's rules are found in the tables of others. Those of a node that is the machine itself are its agent's.
fn rules_name(cluster: &Cluster) -> String {
    if cluster.network == Network::Host { "keelson".to_owned() } else { cluster.bridge() }
}

/// Puts back what others flush of the machine's nftables, for as long as it is waited for.
pub async fn keep(cluster: &Cluster) {
    const PERIOD: Duration = Duration::from_secs(2);
    let mut seen = None;
    loop {
        let now = dump::generation().ok();
        if now != seen {
            let is_there = table_families(cluster).all(|family| {
                let family =
                    if family == Family::V4 { keelson_nftables::Family::Ipv4 } else { keelson_nftables::Family::Ipv6 };
                dump::tables(family).is_ok_and(|tables| tables.contains(&nft_table(cluster)))
            });
            let mended = if is_there { open_firewalls(cluster) } else { ensure(cluster) };
            if let Err(error) = mended {
                tracing::warn!(%error, "nodes may not reach each other and the world");
            }
            seen = now;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn open_firewalls(cluster: &Cluster) -> Result<()> {
    if cluster.network == Network::Host {
        // The node's agent does it.
        return Ok(());
    }
    // Nodes find the API server at the machine's address on their bridge.
    let (address, from) = (cluster.api_on_bridge(), cluster.gateway(cluster.ranges.primary()).trunc());
    let opening = |port| Passage::Door(Door { from, address, protocol: nix::libc::IPPROTO_TCP as u8, port });
    let ports = cluster.ports();
    let openings = [ports.api, ports.api_grpc].map(opening);
    let passages: Vec<Passage> = networks(cluster).into_iter().map(Passage::Network).chain(openings).collect();
    let opened = barriers::let_through(&rules_name(cluster), &passages);
    opened.map_err(|error| Error::tried("open this machine's firewall for the nodes", error))
}

/// Removes all of it.
pub fn remove(cluster: &Cluster) -> Result<()> {
    let mut tables = vec![nft_table(cluster)];
    if cluster.network == Network::Host {
        tables.extend(NODE_TABLES.map(str::to_owned));
    }
    barriers::take_back(&rules_name(cluster)).map_err(|error| Error::tried("close the firewall again", error))?;
    for family in FAMILIES {
        // Made first, so that each can be deleted. An error says that the kernel has no such family.
        let each = tables.iter().map(|table| format!("add table {family} {table}\ndelete table {family} {table}\n"));
        let _ = nft(&each.collect::<String>());
    }
    Ok(())
}

/// What is for a Service and has not found it on the node goes nowhere, also while the node has no rules for Services yet.
///
/// Nodes in namespaces reach what the machine reaches, also past firewalls of others. To pods they speak under their own
/// addresses.
pub fn ensure(cluster: &Cluster) -> Result<()> {
    nft(&table_families(cluster).map(|family| script(cluster, family)).collect::<String>())?;
    open_firewalls(cluster)
}

fn table_families(cluster: &Cluster) -> impl Iterator<Item = Family> {
    if cluster.network == Network::Host { cluster.ranges.pods.families() } else { cluster.bridge_families() }.iter()
}

fn script(cluster: &Cluster, family: Family) -> String {
    let (table, ip) = (nft_table(cluster), if family == Family::V4 { "ip" } else { "ip6" });
    let (pods, services) = (cluster.ranges.pods.of(family), cluster.ranges.services.of(family));
    let drop =
        |condition: &str| services.map(|range| format!("{condition} {ip} daddr {range} drop")).unwrap_or_default();
    let chain = |hook: &str, kind: &str, priority: &str, rule: String| {
        format!("chain {hook} {{\ntype {kind} hook {hook} priority {priority}; policy accept;\n{rule}\n}}\n")
    };
    let chains = match cluster.network {
        Network::Host => {
            chain("forward", "filter", "filter", drop("")) + &chain("output", "filter", "filter", drop("oifname != lo"))
        }
        Network::Namespaces => {
            let subnet = cluster.gateway(family).trunc();
            let pods = pods.map(|range| format!(", {range}")).unwrap_or_default();
            let masquerade = format!("{ip} saddr {subnet} {ip} daddr != {{ {subnet}{pods} }} masquerade");
            chain("forward", "filter", "filter", drop(&format!("iifname {}", cluster.bridge())))
                + &chain("postrouting", "nat", "srcnat", masquerade)
        }
    };
    format!("table {ip} {table} {{}}\ndelete table {ip} {table}\ntable {ip} {table} {{\n{chains}}}\n")
}

fn nft_table(cluster: &Cluster) -> String {
    format!("keelson{}-nodes", cluster.slot)
}

/// Applies a script in one transaction.
fn nft(script: &str) -> Result<()> {
    use std::io::Write;
    use std::process::{Command, Stdio};
    let failed =
        |error: &dyn std::fmt::Display| Error::tried("program nftables", error).hint("install the package nftables");
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(&error))?;
    child.stdin.take().expect("it was piped").write_all(script.as_bytes()).map_err(|error| failed(&error))?;
    let output = child.wait_with_output().map_err(|error| failed(&error))?;
    if output.status.success() { Ok(()) } else { Err(failed(&String::from_utf8_lossy(&output.stderr).trim())) }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn run(line: &str) -> String {
        let mut words = line.split(' ');
        let output = Command::new(words.next().expect("a program")).args(words).output().expect(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// In a network of the test's own, where a datagram to anywhere would leave by one link.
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
