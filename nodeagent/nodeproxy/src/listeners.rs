//! The ports on which processes of this node listen: the cluster's own, sshd, and all others.
//!
//! Address translation comes before a packet reaches a socket, so a Service or a hostPort would
//! take such a port from its owner without an error. The agent compiles this file too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use keelson_objects::keys::GATEWAY_PORTS;

const TCP: u8 = libc::IPPROTO_TCP as u8;
const UDP: u8 = libc::IPPROTO_UDP as u8;
/// The UDP port of the tunnel between nodes, which is created only when a node needs it.
const VXLAN_PORT: u16 = 4790;
/// A TCP port stays its process's for this long after it was seen, so that nobody takes it during a
/// restart.
const REMEMBERED: Duration = Duration::from_secs(60);

/// A protocol's number, and what a socket is bound to.
pub type Listener = (u8, SocketAddr);

#[derive(Debug, Default)]
pub struct Listeners {
    last_seen: BTreeMap<Listener, Instant>,
    /// The ports that the built-in gateway reports as open.
    of_gateway: BTreeSet<u16>,
    /// When the gateway gave up each port. It is not restarting, so the next owner need not wait
    /// for it.
    given_up: BTreeMap<u16, Instant>,
}

impl Listeners {
    /// Takes in the annotations of this node. Returns true if the gateway has given up a port since
    /// the last call.
    pub fn follow_gateway(
        &mut self,
        annotations: Option<&BTreeMap<String, String>>,
        now: Instant,
    ) -> bool {
        let report = annotations.and_then(|all| all.get(GATEWAY_PORTS));
        let states: BTreeMap<u16, String> = report
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default();
        let open = states
            .into_iter()
            .filter(|(_, state)| state == "Open")
            .map(|(port, _)| port);
        let before = std::mem::replace(&mut self.of_gateway, open.collect());
        self.given_up.extend(before.iter().map(|port| (*port, now)));
        self.given_up.retain(|port, since| {
            !self.of_gateway.contains(port) && now.duration_since(*since) < REMEMBERED
        });
        !before.is_subset(&self.of_gateway)
    }

    /// Takes in what [`read`] returned. True if that changes anything.
    pub fn update(&mut self, present: &[Listener], now: Instant) -> bool {
        let before: Vec<Listener> = self.last_seen.keys().copied().collect();
        let is_recent = |time: &Instant| now.duration_since(*time) < REMEMBERED;
        // A UDP client's short-lived socket looks like a server's.
        self.last_seen.retain(|(protocol, bound), seen| {
            *protocol == TCP
                && is_recent(seen)
                && !self.given_up.get(&bound.port()).is_some_and(is_recent)
        });
        self.last_seen
            .extend(present.iter().map(|listener| (*listener, now)));
        !self.last_seen.keys().eq(&before)
    }

    /// The addresses at which the port is in use. An unspecified one stands for all, of both
    /// families.
    pub fn addresses(&self, protocol: u8, port: u16) -> impl Iterator<Item = IpAddr> {
        let tunnel = ((protocol, port) == (UDP, VXLAN_PORT)).then_some(IpAddr::from([0; 4]));
        let on_port = self
            .last_seen
            .keys()
            .filter(move |(of, bound)| *of == protocol && bound.port() == port);
        on_port.map(|(_, bound)| bound.ip()).chain(tunnel)
    }
}

/// Returns the listening sockets in this process's network namespace. This call blocks.
pub fn read() -> io::Result<Vec<Listener>> {
    const LISTENING: &str = "0A";
    const UNCONNECTED: &str = "07";
    let mut listeners = Vec::new();
    for (table, protocol, wanted) in [
        ("tcp", TCP, LISTENING),
        ("tcp6", TCP, LISTENING),
        ("udp", UDP, UNCONNECTED),
        ("udp6", UDP, UNCONNECTED),
    ] {
        let file = match File::open(format!("/proc/self/net/{table}")) {
            // A kernel without IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        for line in BufReader::new(file).lines().skip(1) {
            match parse(&line?) {
                Some((bound, state)) if state == wanted => listeners.push((protocol, bound)),
                // The kernel lists TCP listeners first, and a busy node has very many connections
                // after them.
                _ if protocol == TCP => break,
                _ => {}
            }
        }
    }
    Ok(listeners)
}

/// The local address and the state in a line such as `0: 0100007F:1F90 00000000:0000 0A ...`.
fn parse(line: &str) -> Option<(SocketAddr, &str)> {
    let mut fields = line.split_whitespace();
    let ((address, port), state) = (fields.nth(1)?.split_once(':')?, fields.nth(1)?);
    // The address is printed as words of 32 bits in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(address.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some((
        SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?),
        state,
    ))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn sockets_are_found_and_a_tcp_port_outlasts_a_restart() {
        let tcp = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let udp = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        let ours = [
            (TCP, tcp.local_addr().expect("bound")),
            (UDP, udp.local_addr().expect("bound")),
        ];
        let (mut listeners, now) = (Listeners::default(), Instant::now());
        let known = |listeners: &Listeners| {
            ours.map(|(protocol, bound)| {
                listeners
                    .addresses(protocol, bound.port())
                    .any(|ip| ip == bound.ip())
            })
        };
        assert!(listeners.update(&read().expect("the kernel's tables"), now));
        assert_eq!(known(&listeners), [true, true]);
        listeners.update(&[], now + REMEMBERED / 2);
        assert_eq!(known(&listeners), [true, false]);
        listeners.update(&[], now + REMEMBERED);
        assert_eq!(known(&listeners), [false, false]);
        assert!(!listeners.update(&[], now + REMEMBERED));
    }

    #[test]
    fn a_port_that_the_gateway_gives_up_is_free_at_once() {
        let (open, left, busy) = (
            r#"{"80":"Open"}"#,
            r#"{"80":"it is left to a Service"}"#,
            r#"{"80":"in use"}"#,
        );
        for (before, after, is_kept) in [
            (open, left, false),
            (open, "", false),
            (open, open, true),
            (busy, left, true),
        ] {
            let (mut listeners, now) = (Listeners::default(), Instant::now());
            for (report, present) in [
                (before, &[(TCP, SocketAddr::from(([0; 4], 80)))][..]),
                (after, &[]),
            ] {
                listeners.follow_gateway(
                    Some(&[(GATEWAY_PORTS.to_owned(), report.to_owned())].into()),
                    now,
                );
                listeners.update(present, now);
            }
            assert_eq!(
                listeners.addresses(TCP, 80).next().is_some(),
                is_kept,
                "{before}, then {after}"
            );
        }
    }
}
