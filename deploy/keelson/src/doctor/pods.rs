//! Tries DNS and the API from the network namespaces of pods that run on this machine. Nothing is
//! started in their containers.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use keelson_grpc::observation::TRIAL_PORTS;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::containers::processes_in;
use keelson_machine::plan;
use keelson_machine::processes::Record;
use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Socket, Type};

use crate::check::{Outcome, not_applicable, pass, warn, worst};

/// The most pods that are tried on each node. One that gets through is enough, since
/// NetworkPolicies may isolate the others.
const MAX_PODS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(2);

pub fn check(layout: &Layout, cluster: &Cluster) -> [(&'static str, Outcome); 2] {
    let nodes = cluster
        .node_names()
        .into_iter()
        .map(|node| pod_networks(layout, cluster, &node));
    let nodes: Vec<Vec<File>> = nodes.filter(|networks| !networks.is_empty()).collect();
    let (dns, api) = (
        SocketAddr::new(cluster.dns_address(), 53),
        SocketAddr::new(cluster.ranges.api_address(), 443),
    );
    let name = format!("kubernetes.default.svc.{}", cluster.domain());
    let outcome = |what: String, attempt: &(dyn Fn() -> io::Result<IpAddr> + Sync)| {
        if nodes.is_empty() {
            return not_applicable("no pod with a network of its own runs on this machine");
        }
        worst(nodes.iter().map(|networks| match in_any(networks, attempt) {
            Ok(pod) => pass(format!("the pod at {pod} can {what}")),
            Err(error) => warn(
                format!("{} pod(s) of a node were tried, and none can {what}: {error}", networks.len()),
                "let the pods' range through the machine's firewall, and see `keelson status` and their NetworkPolicies",
            ),
        }))
    };
    [
        (
            "DNS from a pod",
            outcome(format!("resolve {name} at {dns}"), &|| resolve(dns, &name)),
        ),
        (
            "API from a pod",
            outcome(format!("connect to {api}"), &|| connect(api)),
        ),
    ]
}

fn pod_networks(layout: &Layout, cluster: &Cluster, node: &str) -> Vec<File> {
    let open = |pid: i32| {
        let network = File::open(format!("/proc/{pid}/ns/net")).ok()?;
        Some((network.metadata().ok()?.ino(), network))
    };
    let Some((of_node, _)) =
        Record::of_running(layout, &plan::agent_process(node)).and_then(|agent| open(agent.pid))
    else {
        return Vec::new();
    };
    let mut networks = BTreeMap::new();
    for (inode, network) in processes_in(&cluster.cgroup_root(node))
        .into_iter()
        .filter_map(open)
    {
        if inode != of_node && networks.len() < MAX_PODS {
            networks.insert(inode, network);
        }
    }
    networks.into_values().collect()
}

/// Tries in all at once, each on a thread that is not needed afterwards. Gives the address of a pod
/// in which it worked.
fn in_any(
    networks: &[File],
    attempt: &(dyn Fn() -> io::Result<IpAddr> + Sync),
) -> io::Result<IpAddr> {
    std::thread::scope(|scope| {
        let within = |network| {
            move || {
                setns(network, CloneFlags::CLONE_NEWNET)
                    .map_err(io::Error::from)
                    .and_then(|()| attempt())
            }
        };
        let threads: Vec<_> = networks
            .iter()
            .map(|network| scope.spawn(within(network)))
            .collect();
        let outcomes = threads
            .into_iter()
            .map(|thread| thread.join().expect("nothing in there panics"));
        outcomes
            .reduce(Result::or)
            .expect("a node without pods is not tried")
    })
}

/// Binds a socket to one of the ports whose traffic is not counted as the pod's flows.
fn trial_socket(server: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(server), kind, None)?;
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    // With the port of the last run, conntrack would choose the same endpoint again.
    let mut ports = [rand::random_range(TRIAL_PORTS)]
        .into_iter()
        .chain(TRIAL_PORTS);
    ports
        .find(|port| socket.bind(&SocketAddr::new(any, *port).into()).is_ok())
        .ok_or(io::ErrorKind::AddrInUse)?;
    Ok(socket)
}

fn connect(server: SocketAddr) -> io::Result<IpAddr> {
    let socket = trial_socket(server, Type::STREAM)?;
    // A reset frees the port at once, where TIME_WAIT would hold it for a minute.
    socket.set_linger(Some(Duration::ZERO))?;
    socket.connect_timeout(&server.into(), TIMEOUT)?;
    Ok(TcpStream::from(socket).local_addr()?.ip())
}

/// One query for the address of `name` in the server's own family (RFC 1035, section 4.1).
fn resolve(server: SocketAddr, name: &str) -> io::Result<IpAddr> {
    const A: u8 = 1;
    const AAAA: u8 = 28;
    let record_type = if server.is_ipv4() { A } else { AAAA };
    let mut query = [
        &rand::random::<[u8; 2]>()[..],
        &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0],
    ]
    .concat();
    for label in name.split('.') {
        query.push(u8::try_from(label.len()).map_err(io::Error::other)?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, record_type, 0, 1]);

    let socket = UdpSocket::from(trial_socket(server, Type::DGRAM)?);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(&query)?;
    let mut response = [0; 512];
    socket
        .recv(&mut response)
        .map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::Error::other("there is no response"),
            _ => error,
        })?;
    let (response_code, has_records) = (response[3] & 0xf, response[6..8] != [0, 0]);
    if response[..2] != query[..2] || response_code != 0 || !has_records {
        return Err(io::Error::other(format!(
            "the response has no address (response code {response_code})"
        )));
    }
    Ok(socket.local_addr()?.ip())
}
