//! Before a restore: what has become of the cluster since its backup was taken.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use keelson_machine::cluster::{Cluster, Layout, Network, Server, servers};
use keelson_machine::{api, files, host};
use keelson_process::identity::{Bundle, Trust};
use keelson_terminal::Result;
use tokio::net::TcpStream;

use super::exchange::{Message, exchange};
use super::{Contacts, Signed, cluster_id, record};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Machines name further servers, and those are asked too.
const ROUNDS: usize = 3;
const MAX_MACHINES: usize = 64;

/// A server that shows a sign of life.
pub struct Serving {
    pub server: Server,
    pub address: SocketAddr,
    /// If not, the CA has been rotated since, and the backup's can supersede nothing.
    pub has_backups_ca: bool,
}

/// Asks all machines that a backup in `draft` knows of, and keeps their statements there. It tells
/// them nothing. Returns the cluster's servers, and those of them that still run.
pub async fn survey(draft: &Layout, cluster: &Cluster) -> Result<(Vec<Server>, Vec<Serving>)> {
    let own_id = cluster_id(draft)?;
    let shared = cluster.virtual_ip.map(|address| Server {
        address,
        slot: cluster.slot,
    });
    let mut servers: Vec<Server> = Server::own(cluster)
        .into_iter()
        .chain(servers::known(draft))
        .chain(shared)
        .collect();
    let (mut asked, mut unrelated, nothing) = (Vec::new(), Vec::new(), Message::default());
    // Workers and superseded servers.
    let mut not_serving = Vec::new();
    let mut next = [servers.clone(), Contacts::load(draft).workers].concat();
    for _ in 0..ROUNDS {
        for (machine, response) in next
            .iter()
            .zip(join_all(next.iter().map(|machine| exchange(*machine, &nothing))).await)
        {
            match response {
                Some(response) if response.cluster_id.as_ref().is_some_and(|id| *id != own_id) => {
                    unrelated.push(*machine)
                }
                Some(response) => {
                    if response.cluster_id.is_none() || response.servers.is_empty() {
                        not_serving.push(*machine);
                    }
                    servers.extend(response.servers.iter().take(MAX_MACHINES));
                    response.learn(draft);
                }
                None => {}
            }
        }
        servers.extend(
            record::statements(draft)?
                .last()
                .and_then(Signed::read)
                .into_iter()
                .flat_map(|it| it.servers),
        );
        servers.retain(|server| !unrelated.contains(server));
        servers.sort_unstable();
        servers.dedup();
        servers.truncate(MAX_MACHINES);
        asked.append(&mut next);
        next.extend(servers.iter().filter(|server| !asked.contains(server)));
    }
    let ca = files::text(&draft.pki_file("ca", "crt"))?.into_bytes();
    let probes = servers
        .iter()
        .map(|server| probe(*server, cluster.network, !not_serving.contains(server), &ca));
    let serving = join_all(probes).await.into_iter().flatten().collect();
    servers.retain(|server| Some(*server) != shared);
    Ok((servers, serving))
}

/// A process that hangs, or waits for a quorum, still has its ports. Those that a worker has too
/// count if the machine `may_serve`.
async fn probe(server: Server, network: Network, may_serve: bool, ca: &[u8]) -> Option<Serving> {
    let (own, at) = (server.ports(), |port| SocketAddr::new(server.address, port));
    let mut ports = vec![
        own.api,
        own.api_grpc,
        own.join,
        own.store_client,
        own.store_peer,
        own.store_health,
    ];
    ports.extend([own.controllers, own.scheduler]);
    if may_serve {
        ports.extend([
            own.certificates,
            own.node,
            own.node_health,
            own.proxy_health,
        ]);
    }
    let accepts = |address| async move {
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
            .await
            .ok()?
            .ok()
            .map(|_| address)
    };
    let (open, with_ca, with_any) = tokio::join!(
        join_all(ports.into_iter().map(at).map(accepts)),
        responds(at(own.api), ca, false),
        responds(at(own.api), ca, true)
    );
    let has_other_ca = with_any && !with_ca;
    // Such a cluster does not say who it is, and its slot is soon another cluster's. On this
    // machine its processes show.
    if network == Network::Namespaces && !with_ca && (has_other_ca || host::is_here(server.address))
    {
        return None;
    }
    let address = open
        .into_iter()
        .flatten()
        .next()
        .or((with_ca || with_any).then(|| at(own.api)))?;
    Some(Serving {
        server,
        address,
        has_backups_ca: !has_other_ca,
    })
}

/// Without credentials, since those of the backup may have expired.
async fn responds(address: SocketAddr, ca: &[u8], anybody: bool) -> bool {
    let get = async {
        let tls = match anybody {
            true => Trust {
                ca: Vec::new(),
                anybody,
            }
            .client_config(None)
            .ok()?,
            false => Bundle::of_cluster(ca)
                .ok()?
                .client_config()
                .with_no_client_auth(),
        };
        let client = api::https(tls)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(TIMEOUT);
        let client = client.resolve("kubernetes", address).build().ok()?;
        client
            .get(format!("https://kubernetes:{}/readyz", address.port()))
            .send()
            .await
            .ok()
    };
    get.await.is_some()
}
