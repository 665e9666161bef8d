//! Runs an NFS server for each of the node's shared volumes that has clients, and reports it on the
//! volume.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{annotate, image_mode, is_shared, state_of};
use keelson_client::nodes::pod_subnets;
use keelson_files::Volatile;
use keelson_process::BoxError;
use keelson_volumes::sharing::{SERVER, Server};
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::shared::{Record, client_address};
use nodeagent_resources::volumes::{claimed, provision};
use serde_json::json;

use super::link;
use super::nfsd::{self, Export, Nfsd};
use crate::directories::subject;

/// Running servers are checked at this interval, and what has failed is tried again.
const PERIOD: Duration = Duration::from_secs(10);
/// The range of the servers' ports. Each start takes a random one, so that a mount of an earlier
/// server finds no server even if the address is reused.
const PORTS: Range<u16> = 2049..32768;

/// Keeps the servers in line with the volumes, until the future is dropped. The servers are the
/// kernel's, and go on after that.
pub async fn serve(
    context: &Context,
    volumes: &Informer<PersistentVolume>,
    nodes: &Informer<Node>,
) {
    let mut changes = volumes.subscribe_to(is_shared);
    let mut is_open = volumes.synced().await && nodes.synced().await;
    while is_open {
        let is_idle = sync_all(context, volumes, nodes)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot check the NFS servers, trying again");
                false
            });
        is_open = tokio::select! {
            batch = changes.batch() => batch.is_some(),
            () = tokio::time::sleep(PERIOD), if !is_idle => true,
        };
    }
}

/// Syncs the server of each volume. Returns true if no server runs or is wanted.
async fn sync_all(
    context: &Context,
    volumes: &Informer<PersistentVolume>,
    nodes: &Informer<Node>,
) -> Result<bool, BoxError> {
    let servers = context.servers();
    let mut all = BTreeMap::from_iter(servers.names()?.into_iter().map(|name| (name, None)));
    let shared = Vec::from_iter(
        volumes
            .store()
            .values()
            .filter(|volume| is_shared(volume))
            .cloned(),
    );
    all.extend(shared.into_iter().map(|volume| {
        (
            volume.metadata.name.clone().unwrap_or_default(),
            Some(volume),
        )
    }));
    let syncs = all.iter().map(|(name, volume)| {
        Task {
            context,
            nodes,
            name,
        }
        .sync(volume.as_deref())
    });
    let outcomes = futures::future::join_all(syncs).await;
    if outcomes.contains(&Outcome::Unreported) {
        return Ok(false);
    }
    // The address of a server that has ended is freed only now that no volume reports it, because a
    // pod may get it next.
    let running = BTreeSet::from_iter(
        all.keys()
            .filter_map(|name| servers.record(name))
            .map(|record| record.network),
    );
    for id in context.runtime.service_networks()?.difference(&running) {
        context.runtime.remove_service_network(id).await?;
    }
    Ok(running.is_empty() && !outcomes.contains(&Outcome::Failed))
}

#[derive(PartialEq)]
enum Outcome {
    Done,
    Failed,
    /// The volume may still name a server that has ended.
    Unreported,
}

/// The work on one volume's server.
struct Task<'a> {
    context: &'a Context,
    nodes: &'a Informer<Node>,
    name: &'a str,
}

impl Task<'_> {
    /// Starts, updates or stops the server, and reports it on the volume. `volume` is `None` if it
    /// is not a shared volume of this node.
    async fn sync(self, volume: Option<&PersistentVolume>) -> Outcome {
        let sharing = volume
            .and_then(|volume| state_of(volume).sharing)
            .unwrap_or_default();
        let outcome = self
            .run(
                volume.filter(|_| !sharing.clients.is_empty()),
                &sharing.clients,
            )
            .await;
        if let Err(error) = &outcome {
            tracing::warn!(volume = self.name, %error, "cannot serve a shared volume, trying again");
            let is_expected = matches!(error.downcast_ref(), Some(provision::Error::Busy(_)));
            if let Some(volume) = volume.filter(|_| !is_expected) {
                let message = format!(
                    "The node {} cannot serve the volume: {error}",
                    self.context.node.name
                );
                self.context
                    .recorder
                    .warning(&subject(volume), "VolumeUnavailable", message);
            }
        }
        let server = self
            .context
            .servers()
            .record(self.name)
            .map(|record| record.server);
        if let Some(volume) = volume.filter(|_| server != sharing.server)
            && let Err(error) =
                annotate(&self.context.client, volume, json!({SERVER: server})).await
        {
            tracing::info!(volume = self.name, %error, "cannot report an NFS server, trying again");
            return Outcome::Unreported;
        }
        if outcome.is_ok() {
            Outcome::Done
        } else {
            Outcome::Failed
        }
    }

    /// Makes sure that a server for `wanted` runs and admits `clients`. Without `wanted`, stops the
    /// server.
    async fn run(
        &self,
        wanted: Option<&PersistentVolume>,
        clients: &BTreeSet<String>,
    ) -> Result<(), BoxError> {
        let Some(volume) = wanted else {
            return Ok(self.stop().await?);
        };
        let (path, record) = (
            claimed::path_on_node(volume).unwrap_or_default(),
            self.context.servers().record(self.name),
        );
        // The node may have got another pod CIDR.
        let subnets = self.context.runtime.pod_subnets();
        let is_routed = |record: &Record| {
            subnets
                .iter()
                .any(|subnet| subnet.contains(&record.server.address.ip()))
        };
        let record = record.filter(|record| subnets.is_empty() || is_routed(record));
        // A restore may have replaced the directory, and its file system may have shut down.
        let exported = path.clone();
        let is_sound = move |nfsd: Nfsd, _: &Path| {
            Ok(record.filter(|record| {
                nfsd.is_running() && identity(&exported).ok() == Some(record.exported)
            }))
        };
        let record = match self.on_server(is_sound).await? {
            Some(record) => record,
            None => {
                self.stop().await?;
                match self.start(volume, path).await {
                    Ok(record) => record,
                    Err(error) => return self.stop().await.map_err(BoxError::from).and(Err(error)),
                }
            }
        };
        self.admit(record, clients).await
    }

    async fn on_server<T: Send + 'static>(
        &self,
        work: impl FnOnce(Nfsd, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (key, directory) = (
            format!("the NFS server of {}", self.name),
            self.context.servers().directory(self.name),
        );
        blocking_within(&key, FILE_SYSTEM_TIMEOUT, move || {
            work(Nfsd::new(&directory), &directory)
        })
        .await?
    }

    async fn stop(&self) -> io::Result<()> {
        if !self.context.servers().directory(self.name).exists() {
            return Ok(());
        }
        self.on_server(|nfsd, directory| nfsd.stop().and_then(|()| Volatile.remove(directory)))
            .await
    }

    async fn start(&self, volume: &PersistentVolume, path: PathBuf) -> Result<Record, BoxError> {
        let Context { provision, .. } = self.context;
        // Create the directory first, so that a move either sees the server or makes `ensure` fail.
        Volatile.create_directory(&self.context.servers().directory(self.name), 0o700)?;
        provision
            .ensure_for_use(&self.context.client, &self.context.directories(), volume)
            .await?;
        let runtime = &self.context.runtime;
        let (network, ip) = runtime.add_service_network().await?;
        let address = SocketAddr::new(ip, rand::random_range(PORTS));
        let (namespace, name) = (runtime.service_namespace(&network), network.clone());
        let has_own_file_system = image_mode(volume).is_some();
        let start = move |nfsd: Nfsd, _: &Path| {
            nfsd.start(
                &namespace,
                &name,
                address.port(),
                &Export {
                    path: &path,
                    has_own_file_system,
                },
            )?;
            identity(&path)
        };
        let started = async {
            let gateway = client_address(&runtime.pod_subnets(), ip.is_ipv6())
                .ok_or("the node has no pod CIDR")?;
            link::separate(ip, gateway).await?;
            Ok::<_, BoxError>(self.on_server(start).await?)
        };
        match started.await {
            Ok(exported) => Ok(Record {
                server: Server {
                    address,
                    nodes: BTreeSet::new(),
                },
                network,
                exported,
            }),
            // No client has heard of this address.
            Err(error) => runtime
                .remove_service_network(&network)
                .await
                .map_err(BoxError::from)
                .and(Err(error)),
        }
    }

    async fn admit(&self, mut record: Record, clients: &BTreeSet<String>) -> Result<(), BoxError> {
        let is_ipv6 = record.server.address.is_ipv6();
        let address = |name: &String| {
            Some((
                name.clone(),
                client_address(&pod_subnets(&*self.nodes.get("", name)?), is_ipv6)?,
            ))
        };
        let (nodes, addresses): (BTreeSet<_>, BTreeSet<_>) =
            clients.iter().filter_map(address).unzip();
        let namespace = self.context.runtime.service_namespace(&record.network);
        self.on_server(move |_, _| nfsd::admit(&namespace, &addresses))
            .await?;
        record.server.nodes = nodes;
        let servers = self.context.servers();
        if servers.record(self.name).as_ref() != Some(&record) {
            servers.save(self.name, &record)?;
        }
        Ok(())
    }
}

/// Returns the device and the inode of a directory.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    path.metadata().map(|found| (found.dev(), found.ino()))
}
