//! The packet rules of the cluster DNS.
//!
//! Queries and responses bypass conntrack. Each would be an entry in a table that all pods of the
//! node share, and when a storm of queries has filled it, no new connection comes through. Clients
//! of this server are neither balanced nor masqueraded.
//!
//! The server holds no port 53, which would conflict with every process that binds `0.0.0.0:53`:
//! dnsmasq, Pi-hole, a hostNetwork pod. It listens on other ports, and each packet's port is
//! rewritten, after firewalls and network policies have seen it as 53.

use std::net::IpAddr;

use keelson_nftables::fields::{Base, Field, meta, th};
use keelson_nftables::{Batch, Chain, Connection, Error, Hook, IpVersion, Rule, Table, priority};

use super::PORT;

pub const TABLE: &str = "keelson-dns";
/// Later than any filter.
const DELIVERY: i32 = 300;
const UDP_CHECKSUM: Field = Field::Payload {
    base: Base::Transport,
    offset: 6,
    length: 2,
};

/// An address of the cluster DNS, and the ports on which the server really listens there.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub address: IpAddr,
    pub tcp: u16,
    pub udp: u16,
}

/// Replaces what an earlier run has left.
pub fn write(connection: &mut Connection, servers: &[Ports]) -> Result<(), Error> {
    let mut batch = Batch::default();
    for version in IpVersion::BOTH {
        let mut of_family = servers
            .iter()
            .filter(|server| version.has(server.address))
            .peekable();
        if of_family.peek().is_none() {
            continue;
        }
        let table = Table::new(version.family(), TABLE);
        batch.clear_table(&table);
        batch.add_table(&table);
        batch.add_chain(
            &table,
            &Chain::filter("prerouting", Hook::Prerouting, priority::RAW),
        );
        batch.add_chain(
            &table,
            &Chain::filter("output", Hook::Output, priority::RAW),
        );
        batch.add_chain(&table, &Chain::filter("input", Hook::Input, DELIVERY));
        let (source, destination) = (version.source(), version.destination());
        for server in of_family {
            let query = || {
                Rule::new()
                    .is(destination, server.address)
                    .is(th::DPORT, PORT)
            };
            let response = |port: u16| Rule::new().is(source, server.address).is(th::SPORT, port);
            if server.udp != PORT {
                // Zero says that the sender has computed no checksum, and has to stay zero.
                let unchecked = query()
                    .is(meta::L4PROTO, libc::IPPROTO_UDP as u8)
                    .is(UDP_CHECKSUM, 0_u16);
                batch.add_rule(&table, "input", &unchecked.set(th::DPORT, server.udp));
            }
            for (protocol, port) in [
                (libc::IPPROTO_TCP as u8, server.tcp),
                (libc::IPPROTO_UDP as u8, server.udp),
            ] {
                if port != PORT {
                    batch.add_rule(
                        &table,
                        "input",
                        &query()
                            .is(meta::L4PROTO, protocol)
                            .set_port(protocol, th::DPORT, port),
                    );
                    let from_server = response(port).is(meta::L4PROTO, protocol);
                    batch.add_rule(
                        &table,
                        "output",
                        &from_server.set_port(protocol, th::SPORT, PORT),
                    );
                }
            }
            // Where packets come from pods, and from the node itself.
            for chain in ["prerouting", "output"] {
                batch.add_rule(&table, chain, &query().notrack());
                batch.add_rule(&table, chain, &response(PORT).notrack());
            }
        }
    }
    connection.commit(&batch)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::time::Duration;

    use keelson_nftables::dump;
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn port_53_of_the_address_leads_to_the_server_while_another_process_holds_the_port() {
        let own_namespace = std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("run as root");
            assert!(
                std::process::Command::new("ip")
                    .args(["link", "set", "lo", "up"])
                    .status()
                    .expect("ip")
                    .success()
            );
            let _others = (
                TcpListener::bind(("::", PORT)).expect("free"),
                UdpSocket::bind(("::", PORT)).expect("free"),
            );
            let servers = ["10.96.0.10", "fd00::a"].map(|address| Ports {
                address: address.parse().expect("an address"),
                tcp: 1053,
                udp: 1054,
            });
            for _ in 0..2 {
                write(&mut Connection::open().expect("netlink"), &servers)
                    .expect("the kernel takes them");
            }
            crate::saved_ruleset::save();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            for (Ports { address, .. }, any) in servers.into_iter().zip(["0.0.0.0:0", "[::]:0"]) {
                assert_eq!(
                    dump::rules(&Table::new(IpVersion::of(address).family(), TABLE))
                        .expect("readable")
                        .len(),
                    9
                );
                runtime
                    .block_on(super::super::address::ensure(address))
                    .expect("the node has the address");
                let (tcp, udp) = (
                    TcpListener::bind((address, 1053)).expect("free"),
                    UdpSocket::bind((address, 1054)).expect("free"),
                );
                let client = UdpSocket::bind(any).expect("a socket");
                client
                    .set_read_timeout(Some(Duration::from_secs(30)))
                    .expect("a timeout");
                udp.set_read_timeout(Some(Duration::from_millis(100)))
                    .expect("a timeout");
                // The kernel adds the local route of a new IPv6 address in the background, and
                // drops datagrams until then.
                let ask = |_| {
                    let _ = client.send_to(b"query", (address, PORT));
                    udp.recv_from(&mut [0; 16]).ok()
                };
                let (_, sender) = (0..300).find_map(ask).expect("the query");
                udp.send_to(b"response", sender).expect("sent");
                assert_eq!(
                    client.recv_from(&mut [0; 16]).expect("the response"),
                    (8, (address, PORT).into())
                );
                let stream = TcpStream::connect((address, PORT)).expect("connected");
                tcp.set_nonblocking(true).expect("set");
                assert_eq!(
                    tcp.accept().expect("it came here").1,
                    stream.local_addr().expect("an address")
                );
            }
        });
        own_namespace.join().expect("no panic");
    }
}
