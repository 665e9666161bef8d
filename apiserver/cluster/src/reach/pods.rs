//! Connections to a pod, at its address.
//!
//! The direct way comes first, because it works while the pod's agent restarts. If it does not lead
//! there soon, as when the server has no route or a NetworkPolicy drops its packets, the agent is
//! asked to [carry the connection](super::tunnel) too.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use apiserver_outbound::{Io, PodDialer};
use apiserver_validation::fields::Fields;
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::either::Either;

use super::tunnel::Tunnel;
use crate::settings::PodNetwork;
use crate::{Cluster, Requests};

/// As long as Go's dialer waits before it tries the other address family.
const HEAD_START: Duration = Duration::from_millis(300);

impl PodNetwork {
    /// A pod of a dual-stack cluster may listen in one family only.
    async fn connect(&self, addresses: &[IpAddr], port: u16) -> io::Result<TcpStream> {
        let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
        for address in addresses.iter().filter(|address| is_proxyable(**address)) {
            let address = SocketAddr::new(*address, port);
            connected = self.socket(address).await?.connect(address).await;
            if !connected.as_ref().is_err_and(is_refused) {
                break;
            }
        }
        connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
    }

    async fn socket(&self, address: SocketAddr) -> io::Result<TcpSocket> {
        let create = move || keelson_mesh::carried::tcp_socket(address);
        let PodNetwork::Namespace(path) = self else {
            return create();
        };
        let (namespace, (done, created)) = (File::open(path)?, tokio::sync::oneshot::channel());
        // A socket stays in the namespace in which it was created. The thread must never be given
        // other work.
        std::thread::Builder::new()
            .name("pod-network".to_owned())
            .spawn(move || {
                let entered = setns(namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
                // The caller may have stopped waiting.
                let _ = done.send(entered.and_then(|()| create()));
            })?;
        created.await.map_err(io::Error::other)?
    }
}

/// The reference is weak, because the server owns the clients that hold this.
pub(super) struct Dialer(pub Weak<dyn Requests>);

#[async_trait::async_trait]
impl PodDialer for Dialer {
    async fn connect(&self, namespace: &str, name: &str, port: u16) -> io::Result<Box<dyn Io>> {
        let cluster = Cluster(
            self.0
                .upgrade()
                .ok_or_else(|| io::Error::other("the server is stopping"))?,
        );
        Ok(Box::new(connect(&cluster, namespace, name, port).await?))
    }
}

async fn connect(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
    port: u16,
) -> io::Result<Either<TcpStream, Tunnel>> {
    let found = cluster
        .find("", "pods", namespace, name)
        .await
        .map_err(io::Error::other)?;
    let entry = found.ok_or_else(|| io::Error::other(format!("pods {name:?} not found")))?;
    let pod = entry.value().map_err(io::Error::other)?;
    let addresses = addresses(&pod);
    if addresses.is_empty() {
        return Err(io::Error::other(format!(
            "pod {name:?} is not running, and has no address"
        )));
    }
    let tunnel = async {
        Tunnel::open(cluster, &pod, &addresses, port)
            .await
            .map(Either::Right)
    };
    let Some(network) = &cluster.settings().pod_network else {
        return tunnel.await;
    };
    first_of(
        async { network.connect(&addresses, port).await.map(Either::Left) },
        tunnel,
    )
    .await
}

/// If the direct connection is refused, the pod itself has responded, and that is final.
async fn first_of<Stream>(
    direct: impl Future<Output = io::Result<Stream>>,
    tunnel: impl Future<Output = io::Result<Stream>>,
) -> io::Result<Stream> {
    let (mut direct, mut tunnel) = (pin!(direct), pin!(tunnel));
    let late = async {
        tokio::time::sleep(HEAD_START).await;
        tunnel.as_mut().await
    };
    let (connected, is_direct) = tokio::select! {
        connected = &mut direct => (connected, true),
        connected = late => (connected, false),
    };
    match connected {
        Err(error) if is_direct && !is_refused(&error) => tunnel.await,
        Err(_) if !is_direct => direct.await,
        connected => connected,
    }
}

fn is_refused(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
}

/// A pod that has ended still shows its addresses, which another pod may have by now.
fn addresses(pod: &Value) -> Vec<IpAddr> {
    let status = pod.sub("status");
    let all = status
        .items("podIPs")
        .iter()
        .filter_map(|own| own.text("ip").parse().ok());
    all.filter(|_| !matches!(status.text("phase"), "Succeeded" | "Failed"))
        .collect()
}

/// Nobody is led to this machine's own ports, or to a link-local address.
pub fn is_proxyable(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_local || address.is_loopback() || address.is_multicast() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, NetworkUnreachable};

    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_agent_is_asked_only_if_the_pod_does_not_respond() {
        // Each way responds after so many seconds.
        let table = [
            ((0, Ok("direct")), (0, Ok("tunnel")), Ok("direct")),
            (
                (0, Err(ConnectionRefused)),
                (0, Ok("tunnel")),
                Err(ConnectionRefused),
            ),
            (
                (0, Err(NetworkUnreachable)),
                (0, Ok("tunnel")),
                Ok("tunnel"),
            ),
            ((99, Ok("direct")), (0, Ok("tunnel")), Ok("tunnel")),
            ((1, Ok("direct")), (99, Ok("tunnel")), Ok("direct")),
            ((1, Ok("direct")), (0, Err(BrokenPipe)), Ok("direct")),
            (
                (1, Err(NetworkUnreachable)),
                (2, Ok("tunnel")),
                Ok("tunnel"),
            ),
        ];
        let way = async |(seconds, outcome): (u64, Result<&'static str, io::ErrorKind>)| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            outcome.map_err(io::Error::from)
        };
        for (direct, tunnel, expected) in table {
            let connected = first_of(way(direct), way(tunnel)).await;
            assert_eq!(
                connected.map_err(|error| error.kind()),
                expected,
                "{direct:?} {tunnel:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_status_leads_neither_to_this_machine_nor_to_the_next_holder_of_an_address()
    -> io::Result<()> {
        let pod = |phase| json!({"status": {"phase": phase, "podIPs": [{"ip": "127.0.0.1"}]}});
        assert!(addresses(&pod("Succeeded")).is_empty());
        let own = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        assert!(
            PodNetwork::Host
                .connect(&addresses(&pod("Running")), own.local_addr()?.port())
                .await
                .is_err()
        );
        Ok(())
    }
}
