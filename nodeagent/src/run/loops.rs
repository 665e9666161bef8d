//! The agent's tree of supervision: everything that runs from its start until the shutdown.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use keelson_client::informer::{Informer, InformerOptions};
use keelson_process::health::HealthCheck;
use keelson_process::identity::TlsFiles;
use keelson_process::{BoxError, supervised};
use nodeagent_host::machine::pressure::{Lasting, Pressure};
use nodeagent_host::network::has_foreign_configuration;
use nodeagent_images::blobs::{Peers, Store};
use nodeagent_pods::autonomy::Autonomy;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::{self, Directory};
use nodeagent_pods::message::Message;
use nodeagent_pods::pushed::{Holder, Names};
use nodeagent_server::cri;
use nodeagent_server::usage::Meter;
use nodeagent_tunnel::strangers::{self, Guard};
use nodeagent_volume_manager::moves::{Mover, Uplink};
use nodeagent_volume_manager::{moves, overuse, sharing, sized};
use tokio::sync::{Notify, watch as state};

use super::error::Error;
use super::settings::{self, Budget};
use crate::eviction::{Enforcer, Evictor, Soft};
use crate::fencing;
use crate::images::collector::{self, Collector};
use crate::node::heartbeat::Heartbeat;
use crate::node::object::Description;
use crate::node::{forwarding, watch};
use crate::options::Options;
use crate::shutdown::Warden;

/// The state that the agent's loops share.
pub struct Loops {
    options: Options,
    budget: Budget,
    context: Context,
    nodes: Informer<Node>,
    volumes: Informer<PersistentVolume>,
    directory: Directory,
    pushed: Arc<Holder>,
    /// Tells the heartbeat to report the node's status at once.
    status_changed: Arc<Notify>,
    /// Tells the heartbeat that the node's pressure has been measured for the first time.
    pressure_known: Notify,
}

impl Loops {
    /// Starts watching the Nodes, the node's volumes and the pushed images. Nothing else runs
    /// before [`Loops::run`].
    pub fn new(options: Options, budget: Budget, mut context: Context) -> Loops {
        let without_images = InformerOptions::default().transform(forget_images);
        let nodes = Informer::start(&context.client, without_images, &context.process.shutdown);
        context.nodes = Some(nodes.clone());
        let peers = Arc::new(Peers {
            own_name: context.node.name.clone(),
            identity: TlsFiles::new(
                &options.client_ca_file,
                &options.tls_cert_file,
                &options.tls_private_key_file,
            ),
            nodes: nodes.clone(),
            store: Store::new(
                context.node.root_dir.join("pushed-images"),
                budget.thresholds,
            ),
        });
        context.runtime.set_peers(peers.clone());
        let pushed = Holder::new(
            Names::start(
                &context.client,
                &context.node.root_dir,
                &context.process.shutdown,
            ),
            peers,
        );
        context.pushed = Some(pushed.clone());
        let volumes = nodeagent_volume_manager::directories::watch(&context);
        if options.offline_cache_dir.is_some() {
            let runtime_classes = Informer::start(
                &context.client,
                InformerOptions::default(),
                &context.process.shutdown,
            );
            context.autonomy = Some(Arc::new(Autonomy {
                runtime_classes,
                volumes: volumes.clone(),
            }));
        }
        Loops {
            options,
            budget,
            context,
            nodes,
            volumes,
            pushed,
            directory: Directory::default(),
            status_changed: Arc::default(),
            pressure_known: Notify::new(),
        }
    }

    /// Opens the agent's listeners, and runs all loops until the shutdown or until one of them
    /// fails.
    pub async fn run(
        &self,
        description: Description,
        registered: HealthCheck,
        pressure: state::Sender<Pressure>,
        cri_sockets: Vec<PathBuf>,
    ) -> Result<(), Error> {
        let Loops {
            options,
            context,
            directory,
            ..
        } = self;
        let tls = self.pushed.peers.identity.clone();
        let address = SocketAddr::new(options.address, options.port);
        let meter = Arc::new(Meter::default());
        let traces = options.telemetry.trace_dir.clone();
        let listener = nodeagent_server::open(
            context.clone(),
            directory.clone(),
            meter.clone(),
            address,
            &tls,
            traces,
        )
        .await?;
        let pods = directory.clone();
        let devices = context.devices.start(
            &context.process,
            Arc::new(move || pods.all()),
            context.cpus.clone(),
        );
        devices.map_err(|error| Error::Part {
            part: "the sockets for device plugins",
            source: error.into(),
        })?;
        tokio::try_join!(
            // This is first, so that its flags are validated and the pods' cgroup is limited before
            // anything else happens.
            self.reclaim_resources(pressure),
            self.report_status(description, registered),
            self.maintain_network(),
            self.maintain_volumes(tls),
            self.assist_pods(cri_sockets),
            self.dispatch_pods(),
            named("the listener", listener),
            named(
                "the measuring of usage",
                supervised!("usage", meter.run(context))
            ),
        )?;
        Ok(())
    }

    /// Registers the Node, and keeps its status and its Lease current.
    async fn report_status(
        &self,
        description: Description,
        registered: HealthCheck,
    ) -> Result<(), Error> {
        let heartbeat = Heartbeat {
            context: self.context.clone(),
            nodes: self.nodes.clone(),
            description,
            period: Duration::from_secs(self.options.node_status_update_frequency.max(1)),
            changed: self.status_changed.clone(),
            registered,
        };
        // A rollout takes the first status as the verdict on new thresholds.
        self.pressure_known.notified().await;
        named("the heartbeat", supervised!("heartbeat", heartbeat.keep())).await
    }

    /// Keeps the CNI configuration, the routes to other nodes and the firewall's forwarding rules
    /// current.
    async fn maintain_network(&self) -> Result<(), Error> {
        let Loops {
            options,
            context,
            nodes,
            status_changed,
            ..
        } = self;
        let (network, pod_ranges) = (
            settings::pod_network(options),
            options.non_masquerade_cidr.all(),
        );
        let routes = || {
            watch::run(
                context.clone(),
                nodes.clone(),
                network.clone(),
                &pod_ranges,
                status_changed.clone(),
            )
        };
        let forwarding = || forwarding::run(context.clone(), &pod_ranges);
        tokio::try_join!(
            named(
                "the filter of strangers",
                supervised!("strangers", self.keep_strangers_out(&pod_ranges))
            ),
            named("the pod network", supervised!("pod-network", routes())),
            named(
                "the way through firewalls",
                supervised!("firewall", forwarding())
            ),
        )?;
        Ok(())
    }

    /// Keeps the filter of the unencrypted network, or removes it once nothing needs it.
    async fn keep_strangers_out(&self, pods: &[IpNet]) -> Result<(), BoxError> {
        let Loops {
            options,
            context,
            nodes,
            ..
        } = self;
        let shutdown = &context.process.shutdown;
        let filter = async {
            if !options.drop_strangers {
                // The tunnel's own filter takes over.
                if let Some(wireguard) = &context.wireguard {
                    while wireguard.wait_until_in_force().await.is_err() {}
                }
                return Ok(strangers::admit_all()?);
            }
            let ranges = Informer::start(&context.client, InformerOptions::default(), shutdown);
            let guard = Guard {
                node: &context.node.name,
                addresses: &context.node.ips,
                bridge: &options.cni_bridge,
                pods,
            };
            guard
                .keep(nodes, &ranges, || {
                    has_foreign_configuration(&options.cni_conf_dir).unwrap_or(false)
                })
                .await
        };
        shutdown
            .token()
            .run_until_cancelled(filter)
            .await
            .unwrap_or(Ok(()))
    }

    /// Registers CSI drivers, moves and shares local volumes, maintains sized ones, and removes
    /// those that have been released.
    async fn maintain_volumes(&self, identity: TlsFiles) -> Result<(), Error> {
        let Loops {
            context, volumes, ..
        } = self;
        let directories = context.directories();
        let drivers = || {
            context
                .csi
                .run(self.nodes.clone(), &context.process.shutdown)
        };
        if let Some(threshold) = self.budget.thresholds.disk_available {
            context.provision.disk_threshold.get_or_init(|| threshold);
        }
        let mover = Arc::new(Mover {
            context: context.clone(),
            directories: directories.clone(),
            pods: self.directory.clone(),
            nodes: self.nodes.clone(),
            volumes: volumes.clone(),
            uplink: Uplink::new(
                identity,
                self.options.volume_move_rate.value().unsigned_abs(),
            ),
        });
        let sized = Arc::new(sized::Shared {
            context: context.clone(),
            pods: self.directory.clone(),
            nodes: self.nodes.clone(),
            volumes: volumes.clone(),
            contents: Default::default(),
            thresholds: self.budget.thresholds,
            mtimes: Default::default(),
        });
        let upkeep = async {
            tokio::join!(
                nodeagent_volume_manager::standby::run(mover.clone()),
                moves::run(mover),
                sized::run(sized),
                supervised!("nfs-servers", sharing::serve(context, volumes, &self.nodes)),
                supervised!(
                    "nfs-mounts",
                    sharing::watch_mounts(context, &self.directory)
                ),
                supervised!(
                    "retired-copies",
                    nodeagent_volume_manager::retired::run(
                        context,
                        volumes,
                        &self.budget.thresholds
                    )
                ),
                supervised!(
                    "volume-holds",
                    nodeagent_volume_manager::holds::run(context, &self.directory, volumes)
                ),
                supervised!("volume-use", overuse::run(context, volumes))
            )
        };
        let removal = || {
            nodeagent_volume_manager::directories::run(
                volumes.clone(),
                context.clone(),
                directories.clone(),
                self.budget.thresholds,
            )
        };
        tokio::try_join!(
            named(
                "the registration of CSI drivers",
                supervised!("csi-registration", drivers())
            ),
            named(
                "the removal of volumes",
                supervised!("volume-removal", removal())
            ),
            context
                .process
                .shutdown
                .token()
                .run_until_cancelled(upkeep)
                .map(Ok),
        )?;
        Ok(())
    }

    /// Removes unused images and evicts pods when the node runs short, and publishes the node's
    /// pressure.
    async fn reclaim_resources(&self, pressure: state::Sender<Pressure>) -> Result<(), Error> {
        let Loops {
            options,
            budget,
            context,
            directory,
            status_changed,
            ..
        } = self;
        let (collector, mut requests) = Collector::new();
        let policy = settings::image_policy(options)?;
        let transition = settings::parse_duration(
            "eviction-pressure-transition-period",
            &options.eviction_pressure_transition_period,
        )?;
        let is_enforced = options
            .enforce_node_allocatable
            .iter()
            .any(|level| level == "pods");
        let mut enforcer = Enforcer::start(
            context,
            if is_enforced { &budget.reserved } else { &[] },
            &budget.thresholds,
        );
        let mut evictor = Evictor {
            context: context.clone(),
            directory: directory.clone(),
            collector,
            thresholds: budget.thresholds,
            soft: Soft::parse(&options.eviction_soft, &options.eviction_soft_grace_period)
                .map_err(Error::Options)?,
            soft_grace: options.eviction_max_pod_grace_period,
            lasting: Lasting::new(transition),
            pressure,
            changed: status_changed.clone(),
            leaving: None,
        };
        if let Err(error) = evictor.report(enforcer.sync(context)).await {
            tracing::warn!(%error, "cannot tell whether the node is short of anything");
        }
        self.pressure_known.notify_one();
        let collection = supervised!(
            "image-gc",
            collector::keep(context.clone(), policy, &mut requests)
        );
        let eviction = supervised!("eviction", evictor.keep(Some(&mut enforcer)));
        tokio::try_join!(
            named("the removal of images", collection),
            named("the eviction of pods", eviction)
        )?;
        Ok(())
    }

    /// Watches the pods that are bound to this node, runs an actor for each, and fences those that
    /// ask for it.
    async fn dispatch_pods(&self) -> Result<(), Error> {
        let context = &self.context;
        let bound_here = InformerOptions::<Pod>::default()
            .fields(format!("spec.nodeName={}", context.node.name));
        let pods = Informer::start(&context.client, bound_here, &context.process.shutdown);
        let dispatcher = dispatcher::run(
            context.clone(),
            pods.clone(),
            self.nodes.clone(),
            self.directory.clone(),
        );
        tokio::try_join!(
            named("the pods' dispatcher", dispatcher),
            named(
                "fencing",
                Box::pin(fencing::run(context, &self.options, &pods, &self.nodes))
            ),
        )?;
        Ok(())
    }

    /// Runs the smaller services for pods: new tokens after a jump of the clock, graceful node
    /// shutdown, the tracking of the node's listening ports, the containers' loggers, the pushed
    /// images and the CRI socket.
    async fn assist_pods(&self, cri_sockets: Vec<PathBuf>) -> Result<(), Error> {
        let Loops {
            options,
            context,
            directory,
            status_changed,
            ..
        } = self;
        let shutdown = &context.process.shutdown;
        let containerd = settings::runtime_options(options)?.endpoint;
        let warden = Warden {
            context: context.clone(),
            directory: directory.clone(),
            grace: options.shutdown_grace_period,
            critical_grace: options.shutdown_grace_period_critical_pods,
            changed: status_changed.clone(),
        };
        let wake = |uid: String| async move { directory.send(&uid, Message::Wake).await };
        tokio::join!(
            shutdown
                .token()
                .run_until_cancelled(supervised!("clock", context.tokens.follow_clock(wake))),
            supervised!("node-shutdown", warden.run()),
            supervised!(
                "node-ports",
                context
                    .runtime
                    .track_listeners(|| context.node_annotations(), shutdown)
            ),
            shutdown
                .token()
                .run_until_cancelled(supervised!("loggers", context.runtime.supervise_loggers())),
            shutdown
                .token()
                .run_until_cancelled(supervised!("pushed-images", self.pushed.names.follow())),
            shutdown.token().run_until_cancelled(supervised!(
                "pushed-image-gc",
                self.pushed.sweep_regularly()
            )),
            cri::run(
                context,
                directory.clone(),
                &options.runtime_dir,
                cri_sockets,
                containerd
            ),
        );
        Ok(())
    }
}

/// Awaits a part of the agent, and names that part in its error.
async fn named(
    part: &'static str,
    work: impl Future<Output = Result<(), BoxError>>,
) -> Result<(), Error> {
    work.await.map_err(|source| Error::Part { part, source })
}

/// Drops a Node's list of images before it is cached. The list is long, and the agent never reads
/// it.
fn forget_images(node: &mut Node) {
    if let Some(status) = &mut node.status {
        status.images = None;
    }
}
