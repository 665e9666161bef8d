//! Relays the ports of a trial restore from its network namespace to this machine's loopback.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use keelson_machine::cluster::{Cluster, namespace_file};
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

const CONNECTIONS: usize = 256;
const RETRY: Duration = Duration::from_secs(1);

/// All that the supervisor does for a trial beside its processes. Never returns.
pub async fn relay(cluster: &Cluster) {
    let ports = cluster.ports();
    let each = async |port| loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => {
                let callers = futures::stream::poll_fn(|context| {
                    listener.poll_accept(context).map(io::Result::ok)
                });
                // A caller sees by its connection's end that the process is not there yet.
                callers
                    .for_each_concurrent(CONNECTIONS, async |(caller, _)| {
                        drop(pass_on(cluster, caller, port).await)
                    })
                    .await;
            }
            Err(error) => tracing::error!(port, %error, "the trial cannot be reached"),
        }
        tokio::time::sleep(RETRY).await;
    };
    futures::future::join_all([ports.api, ports.api_grpc, ports.store_client].map(&each)).await;
}

async fn pass_on(cluster: &Cluster, mut caller: TcpStream, port: u16) -> io::Result<()> {
    let namespace = std::fs::File::open(namespace_file(&cluster.trial_namespace()))?;
    // A socket stays in the namespace in which it was made. The thread is not needed afterwards.
    let made = std::thread::spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        TcpSocket::new_v4()
    });
    let socket = made.join().expect("nothing in there panics")?;
    let mut inner = socket
        .connect(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port))
        .await?;
    caller.set_nodelay(true).and(inner.set_nodelay(true))?;
    tokio::io::copy_bidirectional(&mut caller, &mut inner)
        .await
        .map(drop)
}
