//! Containers on this node: images, sandboxes, containers, exec and logs, through containerd.
//!
//! [`Runtime`] is a cheap handle. It promises that
//! - every call is idempotent or says [`Error::NotFound`], so a caller killed half way can do it
//!   again;
//! - what it reports after a restart of the agent or of containerd is what is really there:
//!   identity lives in the labels of containerd's containers, exits are written to containerd
//!   before the task is let go;
//! - containers run and log on while the agent is dead;
//! - a container of which nothing is known counts as running, and none is created beside what is
//!   left of one that has ended.
//!
//! It decides nothing about pods: no pull policy, no restart policy, no order of containers.
//!
//! The crate is internal: only what `nodeagent` exports is offered to other programs.

pub mod cdi;
mod cgroup;
mod container;
mod counts;
mod declared_volumes;
mod events;
mod exec;
mod extras;
mod files;
mod follow;
mod gvisor;
pub mod handlers;
mod image_volumes;
mod inspection;
mod kept_shims;
mod loggers;
mod logs;
mod memory;
mod mounting;
mod node_ports;
mod occupancy;
mod oci;
mod options;
mod pause_container;
mod pauses;
mod pinning;
mod processes;
mod record;
mod recovery;
mod request;
mod resize;
mod sandbox;
mod service_networks;
mod shims;
mod snapshot;
mod space;
mod start;
mod state;
mod stdin;
mod stop;
mod subnet;
mod table;
mod tasks;
mod user_namespace;
mod volatile;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub use counts::{Count, Counts, disk_path};
pub use exec::Resizer;
pub use extras::{Extras, HugePageLimit};
use ipnet::IpNet;
pub use nodeagent_containerd::Error;
use nodeagent_containerd::{self as containerd, blocking, random_id};
use nodeagent_host::damage::Damage;
use nodeagent_host::fairness::KeyedSemaphore;
use nodeagent_host::listeners::Listeners;
use nodeagent_host::network::{self, Network, NetworkNamespaces};
use nodeagent_host::private_directory;
use nodeagent_images as image;
pub use nodeagent_images::registries::RegistryAuth;
pub use nodeagent_images::{Image, Registries};
pub use occupancy::{Emptied, pids_below};
pub use oci::RootFs;
pub use options::Options;
use parking_lot::Mutex;
pub use processes::signal as signal_process;
pub use request::*;
pub use sandbox::PodDetails;
pub use shims::SilentShim;
pub use space::Space;
pub use state::*;
pub use table::EventReceiver;

/// The deadline of what the node's status is made from. The renewal of its Lease waits meanwhile.
const STATUS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// A cheap handle to the node's containers; see the module's documentation.
#[derive(Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    containerd: containerd::Containerd,
    images: image::Images,
    network: Network,
    namespaces: NetworkNamespaces,
    cgroups: cgroup::Cgroups,
    counts_swap: bool,
    limits: oci::HostLimits,
    /// The logger's binary.
    logger: PathBuf,
    table: table::Table,
    shims: shims::Shims,
    /// Whether the containerd that runs now takes the records of [`kept_shims`].
    can_keep_shims: AtomicBool,
    /// Where the pods' addresses have to be; empty where the network's plugins alone know.
    pod_subnets: Mutex<Vec<IpNet>>,
    /// The node's podCIDRs, whoever gives out the addresses.
    pod_cidrs: Mutex<Vec<IpNet>>,
    /// A pod's first address, its podIP, is of the family of the node's first.
    prefers_ipv6: bool,
    listeners: Mutex<Listeners>,
    /// Limits the exec commands that are being started, keyed by container.
    exec_starts: KeyedSemaphore,
    pauses: pauses::Pauses,
}

impl Runtime {
    /// Connects, takes up what runs, imports the pause image. Fails when containerd is not there.
    /// `node_ip` is the node's first address.
    #[keelson_process::boxed]
    pub async fn connect(options: Options, node_ip: std::net::IpAddr) -> Result<Runtime, Error> {
        let containerd =
            containerd::Containerd::connect(&options.endpoint, &options.namespace).await?;
        let cgroups = cgroup::Cgroups::discover()?;
        // The state directory itself stays open: the root of a pod's user namespace has to pass
        // through it.
        for directory in [
            options.log_dir.clone(),
            options.state_dir.join("shm"),
            options.state_dir.join("io"),
        ] {
            private_directory::ensure(&directory).map_err(Error::io("creating", &directory))?;
        }
        let inner = Inner {
            images: image::Images::new(
                containerd.clone(),
                options.snapshotter.clone(),
                options.registries.clone(),
                options.max_parallel_pulls,
            ),
            network: Network::new(network::Options {
                conf_dir: options.cni_conf_dir.clone(),
                bin_dirs: options.cni_bin_dirs.clone(),
                cache_dir: options.cni_cache_dir.clone(),
            }),
            namespaces: NetworkNamespaces::new(options.state_dir.join("netns")),
            counts_swap: cgroups.counts_swap(),
            cgroups,
            limits: oci::HostLimits::of_this_process(),
            logger: logs::install_logger(&options.data_dir)?,
            table: table::Table::default(),
            shims: shims::Shims::default(),
            can_keep_shims: AtomicBool::new(false),
            pod_subnets: Mutex::default(),
            pod_cidrs: Mutex::default(),
            prefers_ipv6: node_ip.is_ipv6(),
            listeners: Mutex::default(),
            pauses: pauses::Pauses::new(),
            exec_starts: KeyedSemaphore::new(exec::PARALLEL_STARTS),
            containerd,
            options,
        };
        let runtime = Runtime {
            inner: Arc::new(inner),
        };
        // Subscribed first: what ends while the lists are read is not missed.
        let stream = runtime.subscribe().await?;
        // An agent has to start on a full disk, to make room.
        if let Err(error) = runtime.inner.images.import_pause().await {
            tracing::warn!(%error, "cannot prepare the pause image; the next sandbox tries again");
        }
        runtime.recover().await?;
        keelson_process::spawn_blocking(oci::apparmor::update_default);
        keelson_process::spawn(events::follow(Arc::downgrade(&runtime.inner), stream));
        Ok(runtime)
    }

    pub async fn version(&self) -> Result<Version, Error> {
        let containerd = &self.inner.containerd;
        let response = containerd
            .version()
            .version(())
            .await
            .map_err(containerd::failed("asking for the version"))?;
        let version = response.into_inner().version;
        Ok(Version {
            name: "containerd".into(),
            version: version.trim_start_matches('v').to_string(),
        })
    }

    /// The names that a RuntimeClass may have as its handler here.
    pub fn handler_names(&self) -> std::collections::BTreeSet<String> {
        handlers::Handlers::new(&self.inner.options.handlers).names()
    }

    /// `Err`: why pods cannot have a network now.
    #[keelson_process::boxed]
    pub async fn network_ready(&self) -> Result<(), String> {
        let ready = tokio::time::timeout(STATUS_TIMEOUT, self.inner.network.ready()).await;
        let ready = ready
            .map_err(|_| format!("the CNI plugins did not respond within {STATUS_TIMEOUT:?}"))?;
        ready.map_err(|error| error.to_string())
    }

    /// Has every pod's plugins check whether its network is as they made it. Ours puts back what
    /// the node's tables have lost.
    #[keelson_process::boxed]
    pub async fn check_networks(&self) {
        let sandboxes = self.inner.table.sandboxes();
        for sandbox in sandboxes
            .iter()
            .filter(|sandbox| sandbox.ready && !sandbox.host_network)
        {
            if let Err(error) = self.inner.network.check(&sandbox.id).await {
                tracing::warn!(pod = sandbox.pod.name, namespace = sandbox.pod.namespace, %error, "a pod's network is damaged");
            }
        }
    }

    /// Shows the pods' network namespaces where add-ons look for them. To be called while nothing
    /// is being made.
    pub fn publish_network_namespaces(&self) -> Result<(), Error> {
        Ok(self
            .inner
            .namespaces
            .publish_in(network::STANDARD_DIRECTORY.as_ref())?)
    }

    pub fn pauses(&self) -> &pauses::Pauses {
        &self.inner.pauses
    }

    /// Returns the directory of the cgroup by which a pod can be paused.
    pub fn freezer(&self, sandbox: &Sandbox) -> Option<PathBuf> {
        self.inner
            .cgroups
            .directory(&sandbox.cgroup_parent, "freezer")
    }

    pub fn state_directory(&self) -> &std::path::Path {
        &self.inner.options.state_dir
    }

    pub fn damage(&self) -> &Damage {
        &self.inner.images.damage
    }

    /// The image if it is present, unpacked and whole.
    pub async fn image(&self, reference: &str) -> Result<Option<Image>, Error> {
        Ok(self
            .inner
            .images
            .find(reference)
            .await?
            .map(|(image, _)| image))
    }

    /// Keeps the image that `reference` names findable by its ID, whatever becomes of its tag.
    pub async fn keep_image_by_id(&self, reference: &str, image_id: &str) -> Result<(), Error> {
        self.inner.images.keep_by_id(reference, image_id).await
    }

    /// Pulls, whatever is there already. `auths` are tried in order; empty means anonymous.
    pub async fn pull_image(
        &self,
        reference: &str,
        auths: &[RegistryAuth],
    ) -> Result<Image, Error> {
        let began = std::time::Instant::now();
        let pulled = self.inner.images.pull(reference, auths).await;
        nodeagent_host::metrics::runtime_operation("pull_image", pulled.is_ok(), began);
        Ok(pulled?.0)
    }

    /// Lets pulls take blobs from other nodes.
    pub fn set_peers(&self, peers: Arc<nodeagent_images::blobs::Peers>) {
        self.inner.images.peers.get_or_init(|| peers);
    }

    /// Pulls a pushed image from the nodes that hold it.
    pub async fn pull_pushed(
        &self,
        peers: &Arc<nodeagent_images::blobs::Peers>,
        image: &keelson_pushed_images::Image,
    ) -> Result<Image, Error> {
        self.inner.images.pull_pushed(peers, image).await
    }

    /// Returns a layer for another node, if it is one of the image `repository@digest`.
    pub async fn pulled_layer(
        &self,
        image: &str,
        layer: &str,
    ) -> Result<Option<nodeagent_images::blobs::Pieces>, Error> {
        self.inner.images.pulled_layer(image, layer).await
    }

    /// What the registry has under this name now, if it tells.
    pub async fn current_digest(&self, reference: &str, auths: &[RegistryAuth]) -> Option<String> {
        self.inner.images.current_digest(reference, auths).await
    }

    /// Whether who has these credentials may have an image that is here already. One that cannot be
    /// asked about is pulled anew.
    pub async fn may_use_image(&self, reference: &str, auths: &[RegistryAuth]) -> bool {
        self.inner
            .images
            .is_open_to(reference, auths)
            .await
            .unwrap_or(false)
    }

    /// The node's own credentials for `host/path`.
    pub async fn own_credentials(&self, repository: &str) -> Vec<RegistryAuth> {
        self.inner.options.registries.credentials(repository).await
    }

    /// All that are here for this platform, the pause image left out.
    pub async fn images(&self) -> Result<Vec<Image>, Error> {
        let listed = tokio::time::timeout(STATUS_TIMEOUT, self.inner.images.list()).await;
        listed.map_err(|_| containerd::no_response("listing images"))?
    }

    /// Under all of its names; one that is not there is no error.
    pub async fn remove_image(&self, reference: &str) -> Result<(), Error> {
        self.inner.images.remove(reference).await
    }

    /// From now on. A slow receiver gets [`Event::Resync`] instead of what it missed.
    pub fn events(&self) -> EventReceiver {
        EventReceiver(self.inner.table.subscribe())
    }

    /// `<log dir>/<namespace>_<name>_<uid>`
    pub fn pod_log_directory(&self, pod: &PodIdentity) -> PathBuf {
        self.inner
            .options
            .log_dir
            .join(format!("{}_{}_{}", pod.namespace, pod.name, pod.uid))
    }

    /// The directory of the machine's logs, in which those of pods have theirs.
    pub fn log_root(&self) -> PathBuf {
        let logs = &self.inner.options.log_dir;
        logs.parent().unwrap_or(logs).to_owned()
    }

    /// Returns the resource usage of a container ([`Container::id`]) or of a pod's cgroup
    /// (`cgroup_parent`).
    pub fn usage(&self, cgroup: &str) -> Option<Usage> {
        let of_container = self.inner.table.row(cgroup).map(|row| row.record.cgroup);
        self.inner
            .cgroups
            .usage(of_container.as_deref().unwrap_or(cgroup))
    }

    /// What else the kernel counts of a container. Blocks.
    pub fn counts(&self, id: &str) -> Counts {
        let row = self.inner.table.row(id);
        row.map(|row| self.counts_of_cgroup(&row.record.cgroup))
            .unwrap_or_default()
    }

    /// The same of any cgroup. Blocks.
    pub fn counts_of_cgroup(&self, cgroup: &str) -> Counts {
        Counts::read(&self.inner.cgroups, cgroup)
    }

    /// Returns the directory in which the pids controller has a container ([`Container::id`]) or
    /// any cgroup.
    pub fn pids_directory(&self, cgroup: &str) -> Option<PathBuf> {
        let of_container = self.inner.table.row(cgroup).map(|row| row.record.cgroup);
        self.inner
            .cgroups
            .directory(of_container.as_deref().unwrap_or(cgroup), "pids")
    }
}

/// Runs it to its end, whether or not the caller stays to hear of it: what is made in several steps
/// is made whole.
async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    match keelson_process::spawn(work).await {
        Ok(outcome) => outcome,
        Err(error) => Err(Error::Oci(format!("work was cut off: {error}"))),
    }
}
