//! The limits of the node's DNS server. It tells pods apart by their addresses, so each is played
//! by an address on loopback.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keelson_harness::{Result, eventually};

use super::{Limit, Rejection, Tenant};

const SERVER: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 96, 0, 10), 53);
/// Where the test plays the node's name server.
const UPSTREAM: &str = "127.0.0.2";
const INTERNAL: &str = "kubernetes.default.svc.cluster.local";
const NXDOMAIN: u8 = 3;
const REFUSED: u8 = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

pub const LIMITS: [Limit; 4] = [
    Limit {
        name: "DNS: waiting queries of a pod",
        amount: 200,
        error: Some("REFUSED"),
        send: |tenant, count| waiting(tenant, 1, count),
    },
    Limit {
        name: "DNS: waiting queries of all pods",
        amount: 5000,
        error: Some("REFUSED"),
        send: |tenant, count| waiting(tenant, count / 200, 200),
    },
    Limit {
        name: "DNS: connections of a pod",
        amount: 32,
        error: Some("closed"),
        send: |_, count| connect(1, count),
    },
    Limit {
        name: "DNS: connections of all pods",
        amount: 512,
        error: Some("closed"),
        send: |_, count| connect(count / 32, 32),
    },
];

fn pod_address(number: usize) -> SocketAddr {
    ([127, 0, 1, number as u8 + 1], 0).into()
}

/// For an address (RFC 1035, section 4.1).
fn query(name: &str) -> Vec<u8> {
    let labels = name
        .split('.')
        .flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        .into_iter()
        .chain(labels)
        .chain([0, 0, 1, 0, 1])
        .collect()
}

struct Pod {
    socket: UdpSocket,
    /// The error codes of the responses for external names.
    codes: Vec<u8>,
}

impl Pod {
    fn new(number: usize) -> Result<Pod> {
        let socket = UdpSocket::bind(pod_address(number))?;
        socket.connect(SERVER)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Pod {
            socket,
            codes: Vec::new(),
        })
    }

    /// Whether the response was for the internal name.
    fn receive(&mut self) -> Result<bool> {
        let mut response = [0; 512];
        self.socket.recv(&mut response)?;
        let code = response[3] & 0xf;
        self.codes.extend((code != 0).then_some(code));
        Ok(code == 0)
    }

    /// The response for an internal name shows that the server has read those before it, so none is
    /// lost in a full buffer.
    fn ask(&mut self, names: &[String]) -> Result<()> {
        for name in names.iter().map(String::as_str).chain([INTERNAL]) {
            self.socket.send(&query(name))?;
        }
        while !self.receive()? {}
        Ok(())
    }
}

/// Says that the next name does not exist.
fn deny(upstream: &UdpSocket) -> Result<()> {
    let mut packet = [0; 512];
    let (length, asker) = upstream.recv_from(&mut packet)?;
    (packet[2], packet[3]) = (0x81, 0x80 | NXDOMAIN);
    Ok(upstream.send_to(&packet[..length], asker).map(drop)?)
}

/// The node's name server is silent until all have asked.
fn waiting(tenant: &Tenant, pods: usize, each: usize) -> Result<Rejection> {
    let upstream = UdpSocket::bind((UPSTREAM, 53))?;
    upstream.set_read_timeout(Some(Duration::from_millis(100)))?;
    // Each line is tried twice, for 1.5 s.
    std::fs::write(
        &tenant.resolver,
        format!("nameserver {UPSTREAM}\n").repeat(10),
    )?;
    let mut names = (0..).map(|number| format!("n{number}.{}.test", tenant.name));
    let mut probe = Pod::new(0)?;
    eventually("the node asks this server", || {
        probe.ask(&Vec::from_iter(names.next()))?;
        deny(&upstream)
    })?;
    let names = Vec::from_iter(names.take(each));
    let mut pods = (1..=pods).map(Pod::new).collect::<Result<Vec<_>>>()?;
    for pod in &mut pods {
        names.chunks(50).try_for_each(|names| pod.ask(names))?;
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                // A timeout is the moment to check again.
                let _ = deny(&upstream);
            }
        });
        let received = pods
            .iter_mut()
            .try_for_each(|pod| (pod.codes.len()..each).try_for_each(|_| pod.receive().map(drop)));
        is_over.store(true, Ordering::Relaxed);
        received
    })?;
    let count = |wanted| {
        pods.iter()
            .flat_map(|pod| &pod.codes)
            .filter(|code| **code == wanted)
            .count()
    };
    match (count(NXDOMAIN), count(REFUSED)) {
        (served, refused) if served + refused < pods.len() * each => {
            Err(format!("only {served} were served").into())
        }
        (served, refused) => {
            Ok((refused > 0).then(|| format!("{served} served, and {refused} got REFUSED")))
        }
    }
}

fn connect(pods: usize, each: usize) -> Result<Rejection> {
    let (runtime, query, mut open) = (
        tokio::runtime::Runtime::new()?,
        query(INTERNAL),
        Vec::<TcpStream>::new(),
    );
    let query = [&(query.len() as u16).to_be_bytes()[..], &query].concat();
    for number in 0..pods * each {
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.bind(pod_address(number / each))?;
        let mut stream = runtime
            .block_on(socket.connect(SERVER.into()))?
            .into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        if stream
            .write_all(&query)
            .and_then(|()| stream.read_exact(&mut [0; 2]))
            .is_ok()
        {
            open.push(stream);
        }
    }
    // The server has given each one back before the next attempt begins.
    for mut stream in &open {
        stream.shutdown(Shutdown::Write)?;
        stream.read_to_end(&mut Vec::new())?;
    }
    Ok((open.len() < pods * each).then(|| format!("{} served, and the others closed", open.len())))
}
