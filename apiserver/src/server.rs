//! Start-up and end: store, cache, listeners, first objects, in this order, and back.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apiserver_admission::quota;
use apiserver_auth::authentication::{Authenticator, Issuer, Verifier};
use apiserver_auth::authorization::Modes;
use apiserver_cache::{Cache, Memory};
use apiserver_cluster::Shared;
use apiserver_cluster::settings::{Settings, Trusted};
use apiserver_explain::Explain;
use apiserver_handlers::aggregation;
use apiserver_listeners::gate::Gate;
use apiserver_listeners::monitoring;
use apiserver_listeners::monitoring::Monitoring;
use apiserver_pipeline::metrics::Metrics;
use apiserver_pipeline::{Limits, Pipeline};
use apiserver_registry::Registry;
use apiserver_storage::encryption::{Encryption, StoredResource};
use apiserver_storage::{Endpoints, Store, StoreTls};
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use ipnet::IpNet;
use keelson_process::identity::{self, ClientAuth, TlsFiles};
use keelson_process::{BoxError, Process, supervised};

use crate::controllers::custom::Custom;
use crate::controllers::{
    basics, bootstrap, bootstrap_tokens, credentials, last_copies, repair, restored, roles, survey,
};
use crate::options::Options;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, std::io::Error),
    #[error("the TLS configuration of the REST port is not usable: {0}")]
    Tls(#[source] identity::Error),
    #[error("cannot listen for the REST API at {0}: {1}")]
    Bind(SocketAddr, std::io::Error),
}

/// Where a running server listens.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    pub rest: SocketAddr,
    pub grpc: SocketAddr,
}

/// Serves until the process is asked to stop. `listening` is told the addresses, which matters
/// where ports are chosen freely.
pub async fn run(
    options: Options,
    process: Process,
    listening: Box<dyn FnOnce(Addresses)>,
) -> Result<(), BoxError> {
    // Files are read before anything is started, so that a wrong one ends the process at once.
    let pipeline_parts = Parts::load(&options)?;
    let authorization = options.authorization.load()?;
    let admission = options.admission.load()?;
    let encryption = options.encryption.load()?;
    let mut gate = options.gate.load()?;
    gate.explain = Explain::new(options.telemetry.trace_dir.as_deref());
    let history = options.history.load()?;

    let store_check = process.health.check("etcd");
    let cache_check = process.health.check("informer-sync");
    let roles_check = process.health.check("poststarthook/rbac/bootstrap-roles");
    let fairness_check = process
        .health
        .check("poststarthook/priority-and-fairness-config-producer");
    let definitions_check = process.health.check("poststarthook/crd-informer-synced");
    let objects_check = process
        .health
        .check("poststarthook/start-system-namespaces-controller");

    let metrics = Metrics::new(&process.metrics);
    let fail = |process: &Process| {
        let shutdown = process.shutdown.clone();
        move |cause: String| shutdown.fail(cause)
    };
    let registry = Registry::new(apiserver_kinds::all());
    let encryption = Encryption::start(encryption, stored_resources(&registry), &process).await;
    let store = Store::start(store_endpoints(&options)?, fail(&process)).encrypted(encryption);
    let (filled, fill) = tokio::sync::oneshot::channel();
    let ready = move || {
        let _ = filled.send(());
    };
    let memory = Memory::new(options.scratch_dir.clone(), options.machine_memory);
    let cache = Cache::start(
        &registry,
        &store,
        &process.metrics,
        memory,
        store_check,
        ready,
        fail(&process),
    );
    if options.etcd_compaction_interval > 0 {
        let interval = Duration::from_secs(options.etcd_compaction_interval);
        keelson_process::spawn(apiserver_storage::compaction::run(
            store.clone(),
            cache.clone(),
            interval,
        ));
    }
    let authorizer = Modes::configured(authorization, &registry, &cache);
    let pipeline = Arc::new(Pipeline {
        shared: pipeline_parts.assemble(&options, registry, store, cache, authorizer),
        admission: apiserver_admission::configured_chain(admission),
        handlers: apiserver_handlers::all(),
        lease_writes: Default::default(),
        metrics,
        limits: Limits::new(
            options.max_requests_inflight,
            options.max_mutating_requests_inflight,
        ),
    });

    tokio::select! {
        _ = fill => {}
        () = process.shutdown.begun() => return Ok(()),
    }
    if !options.skip_encryption_check {
        let own = SocketAddr::new(options.advertised(), options.secure_port);
        apiserver_listeners::peer_encryption::at_start(&pipeline.store, own, &process.shutdown)
            .await;
        if process.shutdown.has_begun() {
            return Ok(());
        }
    }
    cache_check.set_ok();
    let cluster = pipeline.cluster();
    let mut custom = tokio::select! {
        custom = Custom::start(cluster.clone()) => custom,
        () = process.shutdown.begun() => return Ok(()),
    };
    definitions_check.set_ok();
    let start = tokio::select! {
        start = async { restored::prepare(&cluster).await; survey::Start::check(&cluster).await } => start,
        () = process.shutdown.begun() => return Ok(()),
    };

    let history = history.map(|config| {
        apiserver_history::History::new(
            config,
            &cluster,
            crate::controllers::custom::kinds_of,
            &process,
        )
    });
    gate.history = history.clone();
    let gate = Gate::new(pipeline.clone(), gate);
    let files = TlsFiles::new(
        &options.client_ca_file,
        &options.tls_cert_file,
        &options.tls_private_key_file,
    );
    let tls = files
        .server_config(ClientAuth::Optional)
        .map_err(Error::Tls)?;
    let workers = match options.workers {
        0 => std::thread::available_parallelism().map_or(2, std::num::NonZero::get),
        workers => workers,
    };
    let address = SocketAddr::new(options.bind_address, options.secure_port);
    let mut rest = apiserver_listeners::rest::Listener::bind(
        address,
        tls,
        gate.clone(),
        process.clone(),
        workers,
    )
    .map_err(|error| Error::Bind(address, error))?;
    let address = SocketAddr::new(options.bind_address, options.grpc_port);
    let grpc =
        apiserver_listeners::grpc::serve(address, &files, gate.clone(), process.shutdown.clone())
            .await?;
    monitoring::stored::register(&process.metrics, &pipeline);
    let monitoring = Monitoring::open(
        gate.clone(),
        options.monitoring.clone().relays(),
        (options.bind_address, &files),
    )
    .await
    .map_err(Error::Tls)?;
    tracing::info!(rest = %rest.address, %grpc, "serving");
    listening(Addresses {
        rest: rest.address,
        grpc,
    });
    let virtual_ip = crate::virtual_ip::VirtualIp::start(options.virtual_ip, files.clone());

    // Each loop is an actor of its own: one that panics is started anew, and the server goes on.
    // One more is one more line.
    let actors: Vec<LocalBoxFuture<'_, ()>> = vec![
        Box::pin(rest.keep()),
        Box::pin(supervised!("custom-resources", custom.keep())),
        Box::pin(gate.keep(|| fairness_check.set_ok())),
        Box::pin(
            pipeline
                .authenticator
                .keep(&pipeline.store, &pipeline.settings.service_account_issuer),
        ),
        Box::pin(supervised!(
            "bootstrap-tokens",
            bootstrap_tokens::keep(&cluster, pipeline.authenticator.accepts_bootstrap_tokens())
        )),
        Box::pin(supervised!(
            "system-objects",
            bootstrap::keep(&pipeline, || objects_check.set_ok())
        )),
        Box::pin(supervised!(
            "kubernetes-endpoints",
            apiserver_listeners::peers::keep(&pipeline, options.virtual_ip)
        )),
        Box::pin(supervised!(
            "virtual-ip-health",
            virtual_ip.keep(&process.health)
        )),
        Box::pin(supervised!("default-objects", basics::keep(&cluster))),
        Box::pin(supervised!("metrics-ports", monitoring.keep())),
        Box::pin(supervised!(
            "credentials",
            credentials::keep(&cluster, &options)
        )),
        Box::pin(supervised!("service-repair", repair::keep(&cluster))),
        Box::pin(supervised!("volume-survey", survey::keep(&cluster))),
        Box::pin(supervised!("last-copies", last_copies::keep(&cluster))),
        Box::pin(supervised!("late-nodes", start.finish(&cluster))),
        Box::pin(supervised!("api-services", aggregation::keep(&cluster))),
        Box::pin(supervised!(
            "image-copies",
            apiserver_handlers::images::keep(&cluster)
        )),
        Box::pin(supervised!(
            "cluster-roles",
            roles::keep(&cluster, || roles_check.set_ok())
        )),
        Box::pin(supervised!("quota-usage", quota::recount::keep(&cluster))),
        Box::pin(supervised!(
            "history",
            apiserver_history::record(history.as_ref(), &cluster)
        )),
        Box::pin(supervised!(
            "history-backfill",
            apiserver_history::backfill(history.as_ref(), &cluster)
        )),
    ];
    tokio::select! {
        () = FuturesUnordered::from_iter(actors).collect::<()>() => {}
        () = process.shutdown.begun() => {}
    }
    tokio::join!(
        virtual_ip.hand_over(),
        apiserver_listeners::peers::leave(&pipeline)
    );
    rest.stop().await;
    gate.finish().await;
    apiserver_history::finish(history.as_ref(), &cluster).await;
    Ok(())
}

fn store_endpoints(options: &Options) -> Result<Endpoints, apiserver_storage::ConfigurationError> {
    let tls = StoreTls {
        ca: options.etcd_cafile.clone(),
        certificate: options.etcd_certfile.clone(),
        key: options.etcd_keyfile.clone(),
    };
    Endpoints::new(&options.etcd_servers, &tls)
}

/// Connects to the store, for a run that serves nothing.
pub(crate) async fn open_store(options: &Options, process: &Process) -> Result<Store, BoxError> {
    let config = options.encryption.load()?;
    let encryption = Encryption::start(
        config,
        stored_resources(&Registry::new(apiserver_kinds::all())),
        process,
    )
    .await;
    Ok(Store::start(store_endpoints(options)?, drop).encrypted(encryption))
}

/// What is read from files before anything is started, so that a wrong path ends the process at
/// once.
pub(crate) struct Parts {
    authenticator: Authenticator,
    issuer: Option<Issuer>,
    trusted: Trusted,
    service_cidrs: (IpNet, Option<IpNet>),
}

impl Parts {
    pub(crate) fn load(options: &Options) -> Result<Parts, BoxError> {
        let service_cidrs = options.service_cidrs()?;
        let authentication = options.authentication.load()?;
        let issuer_name = options.service_account_issuer.clone();
        let mut keys: Vec<PathBuf> = options.service_account_key_file.clone();
        if keys.is_empty() {
            keys.extend(options.service_account_signing_key_file.clone());
        }
        let verifier = match keys.is_empty() {
            true => None,
            false => Some(Verifier::load(
                &keys,
                issuer_name.clone(),
                audiences(options),
            )?),
        };
        let issuer = match &options.service_account_signing_key_file {
            Some(path) => Some(Issuer::load(path, issuer_name)?),
            None => None,
        };
        let readable = |path: &PathBuf| {
            keelson_formats::text::read(path)
                .map(|_| path.clone())
                .map_err(|error| Error::Read(path.clone(), error))
        };
        let trusted = Trusted {
            clients: readable(&options.client_ca_file)?,
            proxies: options
                .requestheader_client_ca_file
                .as_ref()
                .map(readable)
                .transpose()?,
            proxy_names: options.requestheader_allowed_names.clone(),
        };
        let authenticator = Authenticator::new(options.token_auth_file.as_ref(), verifier)?
            .configured(authentication);
        Ok(Parts {
            authenticator,
            issuer,
            trusted,
            service_cidrs,
        })
    }

    pub(crate) fn assemble(
        self,
        options: &Options,
        registry: Registry,
        store: Store,
        cache: Arc<Cache>,
        authorizer: Modes,
    ) -> Shared {
        let settings = Settings {
            service_cidr: self.service_cidrs.0,
            second_service_cidr: self.service_cidrs.1,
            node_ports: options.service_node_port_range,
            cluster_dns: options.cluster_dns,
            advertise_address: options.advertised(),
            secure_port: options.secure_port,
            service_account_issuer: options.service_account_issuer.clone(),
            api_audiences: audiences(options),
            node_client: node_client(options),
            proxy_client: proxy_client(options),
            trusted: self.trusted,
            pod_network: options.pod_network.clone(),
        };
        Shared {
            authenticator: self.authenticator,
            authorizer: Box::new(authorizer),
            registry,
            settings,
            store,
            cache,
            issuer: self.issuer,
            clients: Default::default(),
        }
    }
}

pub(crate) fn stored_resources(registry: &Registry) -> Vec<StoredResource> {
    let mut resources = Vec::new();
    for kind in registry
        .kinds()
        .iter()
        .filter(|kind| kind.translation.is_none())
    {
        let [group, resource, prefix] =
            [&kind.group, &kind.resource, &kind.storage_prefix].map(ToString::to_string);
        resources.push(StoredResource {
            group,
            resource,
            prefix,
        });
    }
    resources
}

fn audiences(options: &Options) -> Vec<String> {
    match options.api_audiences.is_empty() {
        true => vec![options.service_account_issuer.clone()],
        false => options.api_audiences.clone(),
    }
}

fn proxy_client(options: &Options) -> Option<TlsFiles> {
    let (certificate, key) = (
        options.proxy_client_cert_file.as_ref()?,
        options.proxy_client_key_file.as_ref()?,
    );
    Some(TlsFiles::new(&options.client_ca_file, certificate, key))
}

fn node_client(options: &Options) -> Option<TlsFiles> {
    let certificate = options.kubelet_client_certificate.as_ref()?;
    let key = options.kubelet_client_key.as_ref()?;
    let ca = options
        .kubelet_certificate_authority
        .as_ref()
        .unwrap_or(&options.client_ca_file);
    Some(TlsFiles::new(ca, certificate, key))
}

#[cfg(test)]
mod tests {
    #[test]
    fn exactly_the_virtual_kinds_and_the_special_subresources_have_handlers() {
        use apiserver_registry::Action;

        let handlers = apiserver_handlers::all();
        for kind in apiserver_kinds::all() {
            assert_eq!(
                handlers.exchange(&kind, "").is_some(),
                kind.is_virtual,
                "{kind:?}"
            );
            for subresource in &kind.subresources {
                let (name, action) = (subresource.name, &subresource.action);
                let found = (
                    handlers.exchange(&kind, name).is_some(),
                    handlers.connect(&kind, name).is_some(),
                );
                assert_eq!(
                    found,
                    (
                        matches!(action, Action::Exchange),
                        matches!(action, Action::Connect)
                    ),
                    "{kind:?} {name}"
                );
            }
        }
    }
}
