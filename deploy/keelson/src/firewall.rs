//! What a cluster has in the machine's nftables: the way out of its nodes, and their way past firewalls of others.

use std::time::Duration;

use ipnet::IpNet;
use keelson_nftables::barriers::{self, Door, Passage};
use keelson_nftables::{Family, dump};

use crate::cluster::{Cluster, Network};
use crate::error::{Error, Result};

/// What the CNI plugin and the node proxy put into the network where they run; a node's namespace takes its own with it.
const NODE_TABLES: [&str; 4] = ["keelson-cni", "keelson-dns", "keelson-services", "keelson-policies"];
const FAMILIES: [&str; 3] = ["ip", "ip6", "bridge"];

/// Where nodes and pods have their addresses, as far as the machine forwards for them.
pub fn networks(cluster: &Cluster) -> Vec<IpNet> {
    let pods = cluster.ranges.pods.into();
    let nodes = IpNet::new(cluster.gateway().into(), 24).expect("a length that there is").trunc();
    if cluster.network == Network::Host { vec![pods] } else { vec![pods, nodes] }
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
            let is_there = dump::tables(Family::Ipv4).is_ok_and(|tables| tables.contains(&nft_table(cluster)));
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
    let address = cluster.gateway().into();
    let from = IpNet::new(address, 24).expect("a length that there is").trunc();
    let door = |port| Passage::Door(Door { from, address, protocol: nix::libc::IPPROTO_TCP as u8, port });
    let ports = cluster.ports();
    let doors = [ports.api, ports.api_grpc].map(door);
    let passages: Vec<Passage> = networks(cluster).into_iter().map(Passage::Network).chain(doors).collect();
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
    let (table, pods, services) = (nft_table(cluster), cluster.ranges.pods, cluster.ranges.services);
    let chains = match cluster.network {
        Network::Host => format!(
            "chain forward {{\n\
               type filter hook forward priority filter; policy accept;\n\
               ip daddr {services} drop\n\
             }}\n\
             chain output {{\n\
               type filter hook output priority filter; policy accept;\n\
               oifname != lo ip daddr {services} drop\n\
             }}\n"
        ),
        Network::Namespaces => {
            let [a, b, c, _] = cluster.gateway().octets();
            let (subnet, bridge) = (format!("{a}.{b}.{c}.0/24"), cluster.bridge());
            format!(
                "chain forward {{\n\
                   type filter hook forward priority filter; policy accept;\n\
                   iifname {bridge} ip daddr {services} drop\n\
                 }}\n\
                 chain postrouting {{\n\
                   type nat hook postrouting priority srcnat; policy accept;\n\
                   ip saddr {subnet} ip daddr != {{ {subnet}, {pods} }} masquerade\n\
                 }}\n"
            )
        }
    };
    nft(&format!("table ip {table} {{}}\ndelete table ip {table}\ntable ip {table} {{\n{chains}}}\n"))?;
    open_firewalls(cluster)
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
    let mut child = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| failed(&error))?;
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
                "nft add table ip judge",
                "nft add chain ip judge leaving { type filter hook postrouting priority 300 ; }",
                "nft add rule ip judge leaving udp dport 9 counter",
            ] {
                run(line);
            }
            let cluster = Cluster::new(0, Network::Host, 1, 1, "/opt/keelson".into());
            ensure(&cluster).expect("written");
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
            socket.send_to(b"x", "10.97.0.1:9").expect("sent");
            assert!(run("nft list table ip judge").contains("packets 1 "));
            socket.send_to(b"x", "10.96.77.77:9").expect_err("dropped");
            assert!(run("nft list table ip judge").contains("packets 1 "));
        };
        std::thread::spawn(test).join().expect("the test");
    }
}
