//! Tries a port or a name, from the machine or from the network of one of its pods.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use keelson_machine::cluster::Ports;
use keelson_machine::{files, host};
use keelson_process::BoxError;
use nix::sched::{CloneFlags, setns};
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use serde_json::json;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

use crate::import::old::Old;
use crate::import::source;

/// A client repeats its SYN after one second.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The links of pod networks begin so. Their addresses go with the old cluster.
const OF_PODS: [&str; 7] = [
    "cali", "cilium", "flannel", "kube-", "tunl", "vxlan", "weave",
];

pub fn own_addresses() -> Vec<IpAddr> {
    let mut all = host::outer_addresses();
    all.retain(|(link, _)| !OF_PODS.iter().any(|start| link.starts_with(start)));
    let addresses = all.into_iter().map(|(_, address)| address);
    addresses.chain([Ipv4Addr::LOCALHOST.into()]).collect()
}

/// Creates a socket for `peer`, in the network of the pod with this UID if there is one.
fn socket(pod: Option<&str>, peer: SocketAddr, kind: Type) -> io::Result<Socket> {
    let create = || Socket::new(Domain::for_address(peer), kind.nonblocking(), None);
    let Some(uid) = pod else { return create() };
    // With the cgroup driver systemd, a UID has underscores.
    let is_of_pod = |process: &std::path::PathBuf| {
        let groups = std::fs::read_to_string(process.join("cgroup")).unwrap_or_default();
        groups.replace('_', "-").contains(&format!("pod{uid}"))
    };
    let inode = |process: &Path| std::fs::read_link(process.join("ns/net")).ok();
    let mut processes = files::entries(Path::new("/proc"))
        .into_iter()
        .filter(is_of_pod);
    // A shim may be in the pod's cgroup, and in the machine's network.
    let process = processes.find(|it| inode(it) != inode(Path::new("/proc/self")));
    let network = File::open(process.ok_or(io::ErrorKind::NotFound)?.join("ns/net"))?;
    // A socket stays in the namespace in which it was created, and the thread ends.
    let in_network = || {
        setns(network, CloneFlags::CLONE_NEWNET)
            .map_err(io::Error::from)
            .and_then(|()| create())
    };
    std::thread::scope(|scope| {
        scope
            .spawn(in_network)
            .join()
            .expect("nothing panics there")
    })
}

pub async fn connects(pod: Option<&str>, address: SocketAddr) -> bool {
    let Ok(socket) = socket(pod, address, Type::STREAM) else {
        return false;
    };
    let connected = TcpSocket::from_std_stream(socket.into()).connect(address);
    matches!(timeout(TIMEOUT, connected).await, Ok(Ok(_)))
}

pub async fn resolves(pod: &str, server: IpAddr, name: &str) -> bool {
    let exchange = async {
        let kind = if server.is_ipv4() {
            RecordType::A
        } else {
            RecordType::AAAA
        };
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(format!("{name}."))?, kind));
        let (server, mut response) = (SocketAddr::new(server, 53), [0; 512]);
        let socket = UdpSocket::from_std(socket(Some(pod), server, Type::DGRAM)?.into())?;
        socket.connect(server).await?;
        socket.send(&query.to_vec()?).await?;
        let length = socket.recv(&mut response).await?;
        Ok::<_, BoxError>(!Message::from_vec(&response[..length])?.answers.is_empty())
    };
    matches!(timeout(TIMEOUT, exchange).await, Ok(Ok(true)))
}

/// Both clusters have the CA of the old kubeconfig.
pub async fn rejects_anonymous(old: &Old) -> bool {
    let status = async {
        let mut kubeconfig = files::yaml(&old.admin_kubeconfig())?;
        kubeconfig["users"][0]["user"] = json!({});
        let server = format!("127.0.0.1:{}", Ports::of(0).api);
        let api = source::connect_at(old, kubeconfig, &server).await?;
        api.send(Method::GET, "/version", HeaderMap::new(), Vec::new())
            .await
    };
    status
        .await
        .is_ok_and(|it| it.status() == StatusCode::UNAUTHORIZED)
}
