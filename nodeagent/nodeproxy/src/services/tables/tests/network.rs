//! A node with two pods on a bridge, and a machine outside: each a thread in a network namespace of
//! its own.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use keelson_nftables::IpVersion;
use nix::sched::{CloneFlags, unshare};

use crate::twins::{self, Twins as _};

type Job = Box<dyn FnOnce() + Send>;

pub struct Host {
    pub name: &'static str,
    jobs: Sender<Job>,
    /// The ID of the thread that owns the network namespace.
    thread: i32,
}

impl Host {
    fn new(name: &'static str) -> Host {
        let (jobs, inbox) = channel::<Job>();
        let (sender, thread) = channel();
        thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
            twins::skip_duplicate_address_detection();
            sender
                .send(nix::unistd::gettid().as_raw())
                .expect("the test waits");
            inbox.into_iter().for_each(|job| job());
        });
        let host = Host {
            name,
            jobs,
            thread: thread.recv().expect("the thread has started"),
        };
        host.ip("link set lo up");
        host
    }

    /// Runs something inside, and waits for it.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, response) = channel();
        let job = move || drop(sender.send(work()));
        self.jobs.send(Box::new(job)).expect("the host is there");
        response.recv().expect("the work does not panic")
    }

    pub fn ip(&self, arguments: &str) {
        let list: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        let output = self
            .run(move || Command::new("ip").args(list).output())
            .expect("ip is installed");
        assert!(
            output.status.success(),
            "ip {arguments}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    /// With its twin of IPv6.
    pub fn add_address(&self, address: &str, link: &str) {
        for version in IpVersion::BOTH {
            self.ip(&format!(
                "address add {} dev {link}",
                version.network(address)
            ));
        }
    }

    fn add_default_route(&self, gateway: &str) {
        for version in IpVersion::BOTH {
            self.ip(&format!("route add default via {}", version.ip(gateway)));
        }
    }

    /// Tells everybody who asks at port 8080 who responds to whom.
    pub fn serve(&self) {
        let name = self.name;
        let (listener, socket) = self.run(|| {
            (
                TcpListener::bind("[::]:8080").expect("a port"),
                UdpSocket::bind("[::]:8080").expect("a port"),
            )
        });
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || converse(stream, name));
            }
        });
        thread::spawn(move || {
            let mut request = [0; 100];
            while let Ok((_, client)) = socket.recv_from(&mut request) {
                let response = format!("{name} answers {}", twins::written(client.ip()));
                let _ = socket.send_to(response.as_bytes(), client);
            }
        });
    }
}

/// Responds when the client has said all that it wants.
fn converse(mut stream: TcpStream, name: &str) -> io::Result<()> {
    stream.read_to_end(&mut Vec::new())?;
    let client = twins::written(stream.peer_addr()?.ip());
    write!(stream, "{name} answers {client}")
}

pub struct Network {
    pub node: Host,
    pub a: Host,
    pub b: Host,
    pub outside: Host,
}

impl Network {
    /// Whether the tables of IP see what the bridge forwards: machines differ in that.
    pub fn new(bridged_packets_are_seen: bool) -> Network {
        let [node, a, b, outside] = ["node", "a", "b", "outside"].map(Host::new);
        node.ip("link add cni0 type bridge");
        node.add_address("10.244.0.1/24", "cni0");
        node.ip("link set cni0 up");
        for (pod, number) in [(&a, 5), (&b, 6)] {
            node.ip(&format!(
                "link add pod{number} type veth peer name eth0 netns {}",
                pod.thread
            ));
            node.ip(&format!("link set pod{number} master cni0 up"));
            node.ip(&format!(
                "link set pod{number} type bridge_slave hairpin on"
            ));
            pod.add_address(&format!("10.244.0.{number}/24"), "eth0");
            pod.ip("link set eth0 up");
            pod.add_default_route("10.244.0.1");
            pod.serve();
        }
        node.ip(&format!(
            "link add eth0 type veth peer name eth0 netns {}",
            outside.thread
        ));
        for (host, number) in [(&node, 2), (&outside, 1)] {
            host.add_address(&format!("172.30.0.{number}/24"), "eth0");
            host.ip("link set eth0 up");
            host.add_default_route(&format!("172.30.0.{}", 3 - number));
        }
        node.run(move || {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("a node forwards");
            std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1").expect("a node forwards");
            let switch = if bridged_packets_are_seen { "1" } else { "0" };
            // A kernel without br_netfilter shows none.
            let _ = IpVersion::BOTH.map(|version| std::fs::write(version.bridge_sysctl(), switch));
        });
        Network {
            node,
            a,
            b,
            outside,
        }
    }
}

/// The response at an address.
pub fn connect(version: IpVersion, to: &str) -> io::Result<String> {
    within(version.socket(to), Duration::from_secs(5))
}

/// For those who expect no response.
pub fn quick(version: IpVersion, to: &str) -> io::Result<String> {
    within(version.socket(to), Duration::from_millis(500))
}

/// The response on a connection.
pub fn ask(mut stream: TcpStream) -> io::Result<String> {
    stream.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn within(to: SocketAddr, time: Duration) -> io::Result<String> {
    let stream = TcpStream::connect_timeout(&to, time)?;
    stream.set_read_timeout(Some(time))?;
    ask(stream)
}
