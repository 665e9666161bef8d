//! Follows the caches and keeps the kernel, and the responses to load balancers, as they want it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use keelson_client::address_pools::{self, Pools};
use keelson_client::endpoints::{Acknowledger, revision_of};
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{ObjectKey, key_of};
use keelson_nftables::{IpVersion, Monitor};
use keelson_process::health::HealthCheck;
use keelson_process::{Backoff, BoxError, next_poll};
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

use super::claims::{Claims, Wanted};
use super::endpoints::Locality;
use super::exposure::{self, Exposure};
use super::frontend::{Frontend, Route};
use super::guard::Reserved;
use super::health_checks::HealthChecks;
use super::host_ports::{self, Pod};
use super::metrics::Latencies;
use super::tables::{Tables, Work, were_changed};
use super::virtual_ips::{self, VirtualIps};
use super::{loopback, nodes, planner};
use crate::context::{API, Context, SERVICE, service_of};
use crate::options::NodePortAddresses;

/// Services of one batch at most. The others are served next, so nobody waits long for one of many.
const BATCH: usize = 1000;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// How often a node without an API server checks for the pods' bridge. After a boot, its cached
/// endpoints are there before that bridge, and no event follows.
const BRIDGE_POLL: Duration = Duration::from_secs(2);
const ZONE: &str = "topology.kubernetes.io/zone";

/// Runs until the process stops.
pub async fn run(context: Context) -> Result<(), BoxError> {
    let written = context.process.health.check("services");
    let slim = InformerOptions::<Node>::default().transform(exposure::slim);
    let nodes = Informer::start(&context.client, slim, &context.process.shutdown);
    let ranges = Informer::start(
        &context.client,
        InformerOptions::default(),
        &context.process.shutdown,
    );
    let pods = host_ports::watch(&context);
    let pool_config = Informer::start(
        &context.client,
        address_pools::informer_options(),
        &context.process.shutdown,
    );
    let synced = context.services.synced().await
        && context.endpoint_slices.synced().await
        && nodes.synced().await
        && ranges.synced().await
        && pool_config.synced().await
        && pods.synced().await;
    if !synced {
        return Ok(());
    }
    let mut tables = Tables::open(context.options.cluster_cidr.clone())?;
    let selection = &context.options.nodeport_addresses;
    // An import of 0.7.0, or an earlier value of the flag, may have left the setting on.
    if selection.contains(&NodePortAddresses::LOOPBACK) || loopback::is_routed() {
        tables.route_loopback();
    }
    let (client, acknowledger) = (context.client.clone(), Acknowledger::default());
    let proxy = Proxy {
        port: tables.port()?,
        tables: Some(tables),
        // SAFETY: a monitor has one socket, which stays open and its own for as long as the monitor
        // lives.
        monitor: unsafe { AsyncFd::register(Monitor::open()?) }?,
        claims: Claims::default(),
        exposure: Exposure::new(&context),
        is_reserved_outdated: true,
        health_checks: HealthChecks::new(context.process.clone()),
        node: planner::Node {
            locality: Locality {
                node: context.node.clone(),
                zone: String::new(),
            },
            addresses: context.options.node_ip.clone(),
            dns: context.options.cluster_dns.clone(),
            ..Default::default()
        },
        waiting: BTreeSet::new(),
        retry: None,
        latencies: Latencies::new(&context.options.cluster_cidr),
        written,
        acknowledger: acknowledger.clone(),
        slices_revision: 0,
        pools: Pools::default(),
        virtual_ips: VirtualIps::default(),
        pool_config,
        nodes,
        ranges,
        pods,
        context,
    };
    tokio::select! {
        ended = proxy.run() => ended,
        never = acknowledger.run(&client) => match never {},
    }
}

struct Proxy {
    context: Context,
    nodes: Informer<Node>,
    ranges: Informer<ServiceCIDR>,
    /// The pods on this node.
    pods: Informer<Pod>,
    /// `None` while a thread has them.
    tables: Option<Tables>,
    monitor: AsyncFd<Monitor>,
    port: u32,
    claims: Claims,
    exposure: Exposure,
    /// Own addresses, ranges, host ports or API servers have changed.
    is_reserved_outdated: bool,
    health_checks: HealthChecks,
    node: planner::Node,
    /// Services to plan again.
    waiting: BTreeSet<ObjectKey>,
    /// When to try again after a failure, and how long that wait is.
    retry: Option<(Instant, Backoff)>,
    written: HealthCheck,
    acknowledger: Acknowledger,
    /// The highest of the EndpointSlices whose Services are planned or waiting.
    slices_revision: i64,
    pool_config: Informer<ConfigMap>,
    /// The last that were valid.
    pools: Pools,
    virtual_ips: VirtualIps,
    latencies: Latencies,
}

impl Proxy {
    async fn run(mut self) -> Result<(), BoxError> {
        let ended = self.follow().await;
        self.virtual_ips.hand_over().await;
        ended
    }

    async fn follow(&mut self) -> Result<(), BoxError> {
        let mut pools = self.pool_config.subscribe();
        let mut services = self.context.services.subscribe();
        let mut slices = self.context.endpoint_slices.subscribe();
        let mut nodes = self.nodes.subscribe();
        let mut ranges = self.ranges.subscribe();
        let mut pods = self.pods.subscribe();
        let shutdown = self.context.process.shutdown.clone();
        self.follow_pools();
        loop {
            self.follow_services(services.take_ready());
            self.follow_slices(slices.take_ready());
            self.follow_nodes(nodes.take_ready());
            self.follow_pods(&pods.take_ready());
            if !ranges.take_ready().is_empty() {
                self.follow_ranges();
            }
            if std::mem::take(&mut self.is_reserved_outdated) {
                let reserved = self.reserved();
                if reserved.own != *self.exposure.own_addresses() {
                    self.queue_all();
                }
                self.exposure.reserve(reserved);
            }
            let selected = self.exposure.selected_addresses().await;
            if selected != self.node.selected {
                self.node.selected = selected;
                self.queue_all();
            }
            if self.retry.is_none() {
                self.write().await?;
            }
            if self.retry.is_none() && self.waiting.is_empty() {
                self.latencies.caught_up();
            }
            self.waiting.extend(self.exposure.take_outdated());
            if self.retry.is_none() {
                self.virtual_ips.announce(&self.context.options.kubeconfig);
                if self.waiting.is_empty() {
                    self.acknowledger.set_in_force(self.slices_revision);
                }
            }
            let idle = self.waiting.is_empty() || self.retry.is_some();
            tokio::select! {
                biased;
                () = shutdown.begun() => return Ok(()),
                () = std::future::ready(()), if !idle => {}
                event = services.next() => match event {
                    Some(event) => self.follow_services(vec![event]),
                    None => return Ok(()),
                },
                event = slices.next() => match event {
                    Some(event) => self.follow_slices(vec![event]),
                    None => return Ok(()),
                },
                event = nodes.next() => match event {
                    Some(event) => self.follow_nodes(vec![event]),
                    None => return Ok(()),
                },
                event = ranges.next() => match event {
                    Some(_) => self.follow_ranges(),
                    None => return Ok(()),
                },
                Some(event) = pods.next() => self.follow_pods(&[event]),
                Some(_) = pools.next() => self.follow_pools(),
                () = self.exposure.due() => self.exposure.read_kernel().await,
                () = next_poll(BRIDGE_POLL), if self.context.client.is_offline() => {
                    self.tables.iter_mut().for_each(Tables::follow_bridge);
                }
                () = until(self.retry) => self.write_all().await?,
                changed = self.others_wrote() => if changed? && self.retry.is_none() {
                    tracing::info!("another process changed the nftables tables of Services, restoring them");
                    self.write_all().await?;
                },
            }
        }
    }

    async fn others_wrote(&self) -> Result<bool, BoxError> {
        let mut ready = self.monitor.readable().await?;
        let changed = were_changed(ready.get_inner(), self.port)?;
        ready.clear_ready();
        Ok(changed)
    }

    fn follow_services(&mut self, events: Vec<Event<Service>>) {
        for event in events {
            match event {
                Event::Applied { new: service, .. } | Event::Deleted(service) => {
                    self.waiting.insert(key_of(&service.metadata));
                }
                Event::Resync => self.queue_all(),
            }
        }
    }

    fn follow_slices(&mut self, events: Vec<Event<EndpointSlice>>) {
        for event in events {
            let (old, new) = match event {
                Event::Applied { old, new } => {
                    self.latencies.changed(old.as_deref(), &new);
                    (old, new)
                }
                Event::Deleted(slice) => (None, slice),
                Event::Resync => {
                    let present = self.context.endpoint_slices.store();
                    self.slices_revision = present
                        .values()
                        .map(|slice| revision_of(slice))
                        .fold(self.slices_revision, i64::max);
                    self.is_reserved_outdated = true;
                    self.queue_all();
                    continue;
                }
            };
            self.slices_revision = self.slices_revision.max(revision_of(&new));
            let slices = [old, Some(new)].into_iter().flatten();
            for service in slices.filter_map(|slice| service_of(&slice)) {
                self.is_reserved_outdated |= service.to_string() == API;
                self.waiting.insert(service);
            }
        }
    }

    fn follow_nodes(&mut self, events: Vec<Event<Node>>) {
        if events.is_empty() {
            return;
        }
        self.exposure.follow_nodes(&self.nodes, &events);
        self.is_reserved_outdated |= self.own_addresses() != *self.exposure.own_addresses();
        let node = self.nodes.get("", &self.node.locality.node);
        self.virtual_ips.set_node(node.as_deref());
        self.exposure.follow_gateway(node.as_deref());
        let labels = node.as_ref().and_then(|node| node.metadata.labels.as_ref());
        let zone = labels
            .and_then(|labels| labels.get(ZONE))
            .cloned()
            .unwrap_or_default();
        let external = node
            .as_deref()
            .map(nodes::external_addresses)
            .unwrap_or_default();
        let has_provider = node
            .as_deref()
            .is_some_and(keelson_client::cloud::has_provider);
        let known = &mut self.node;
        if zone != known.locality.zone
            || external != known.external
            || has_provider != known.has_cloud_provider
        {
            (
                known.locality.zone,
                known.external,
                known.has_cloud_provider,
            ) = (zone, external, has_provider);
            self.queue_all();
        }
    }

    fn follow_pods(&mut self, events: &[Event<Pod>]) {
        self.is_reserved_outdated |= events.iter().any(|event| match event {
            Event::Applied {
                old: Some(old),
                new,
            } => old.host_ports != new.host_ports,
            Event::Applied {
                old: None,
                new: pod,
            }
            | Event::Deleted(pod) => !pod.host_ports.is_empty(),
            Event::Resync => true,
        });
    }

    fn follow_pools(&mut self) {
        match Pools::of(&self.pool_config) {
            Ok(pools) if pools == self.pools => {}
            Ok(pools) => {
                (self.pools, self.is_reserved_outdated) = (pools, true);
                self.queue_all();
            }
            Err(error) => {
                tracing::warn!(%error, "the address pools are invalid, so they stay as they were")
            }
        }
    }

    fn follow_ranges(&mut self) {
        self.is_reserved_outdated = true;
        let ranges = self.service_ranges();
        for range in ranges.iter().filter(|range| {
            self.context
                .options
                .pods_of(IpVersion::of(range.addr()))
                .is_none()
        }) {
            tracing::warn!(%range, "these Services are not served until --cluster-cidr has a range of their family");
        }
        if let Some(tables) = &mut self.tables {
            tables.set_ranges(&ranges);
        }
    }

    fn service_ranges(&self) -> BTreeSet<IpNet> {
        self.ranges
            .store()
            .values()
            .flat_map(|range| keelson_host_claims::ranges::in_use(range))
            .collect()
    }

    fn own_addresses(&self) -> BTreeSet<IpAddr> {
        self.nodes
            .get("", &self.context.node)
            .iter()
            .flat_map(|node| nodes::addresses(node))
            .collect()
    }

    fn reserved(&self) -> Reserved {
        let mut reserved = Reserved::default();
        reserved.pools = self.pools.clone();
        reserved.ranges.extend(self.service_ranges());
        reserved.ranges.extend(&self.context.options.cluster_cidr);
        reserved
            .ranges
            .extend(self.node.dns.iter().map(|address| IpNet::from(*address)));
        reserved.host_ports.extend(
            self.pods
                .store()
                .values()
                .flat_map(|pod| pod.host_ports.iter().cloned()),
        );
        reserved.own = self.own_addresses();
        for slice in self.context.endpoint_slices.by_index(SERVICE, API) {
            reserved.add_api_servers(&slice);
        }
        reserved
    }

    fn queue_all(&mut self) {
        let present = self.context.services.store();
        self.waiting
            .extend(present.iter().map(|(key, _)| key.clone()));
        self.waiting.extend(self.claims.services().cloned());
    }

    /// What has changed for the Services that are next. Returns the frontends.
    async fn plan(&mut self, services: usize) -> Vec<Frontend> {
        let mut changed = Vec::new();
        let mut own = self.exposure.own_addresses().clone();
        own.extend(self.node.selected.iter().flatten());
        for _ in 0..services {
            let Some(key) = self.waiting.pop_first() else {
                break;
            };
            let slices = self
                .context
                .endpoint_slices
                .by_index(SERVICE, &key.to_string());
            let slices: Vec<&EndpointSlice> = slices.iter().map(Arc::as_ref).collect();
            let service = self.context.services.get_key(&key);
            let mut plan = service
                .as_ref()
                .map(|one| planner::plan(one, &slices, &self.node))
                .unwrap_or_default();
            let mut rejections = self.exposure.filter(&key, &mut plan).await;
            if let Some((rejections, service)) = rejections.as_mut().zip(service.as_ref()) {
                rejections.extend(virtual_ips::refuse_unassigned(
                    &self.pools,
                    service,
                    &mut plan,
                ));
            }
            self.virtual_ips.set_service(&key, &self.pools, &plan);
            self.health_checks.set(&key, plan.health_check.take());
            let had: BTreeSet<Frontend> = self.claims.owned(&key).copied().collect();
            let wanted = service
                .as_ref()
                .map(|it| Wanted::of(it, plan, &self.pools, &own));
            changed.extend(self.claims.set(&key, wanted.unwrap_or_default()));
            // Services that have lost a frontend to this one must be told.
            for gained in self
                .claims
                .owned(&key)
                .filter(|frontend| !had.contains(frontend))
            {
                self.waiting.extend(self.claims.losers(gained).cloned());
            }
            if let Some((mut rejections, service)) = rejections.zip(service) {
                let taken = |frontend| {
                    format!("{frontend} is not served: another Service has this address and port")
                };
                rejections.extend(self.claims.lost(&key).map(taken));
                self.exposure.report(&key, &service, rejections);
            }
        }
        changed
    }

    async fn write(&mut self) -> Result<(), BoxError> {
        if !self.tables.as_ref().is_some_and(Tables::are_synchronized) {
            return self.write_all().await;
        }
        let changed = self.plan(BATCH).await;
        if changed.is_empty() {
            return Ok(());
        }
        let route = |frontend: Frontend| (frontend, self.claims.route(&frontend).cloned());
        let work = Work::Some(changed.into_iter().map(route).collect());
        self.apply(work).await
    }

    async fn write_all(&mut self) -> Result<(), BoxError> {
        self.plan(usize::MAX).await;
        let copy = |(frontend, route): (&Frontend, &Route)| (*frontend, route.clone());
        let work = Work::All(self.claims.routes().map(copy).collect());
        self.apply(work).await
    }

    async fn apply(&mut self, work: Work) -> Result<(), BoxError> {
        let Some(mut tables) = self.tables.take() else {
            return Err("the tables are lost".into());
        };
        let began = Instant::now();
        let (tables, outcome) = keelson_process::spawn_blocking(move || {
            let outcome = tables.apply(work);
            (tables, outcome)
        })
        .await?;
        self.tables = Some(tables);
        match outcome {
            Ok(()) => {
                self.retry = None;
                self.written.set_ok();
                self.latencies.written(began.elapsed());
            }
            Err(error) => {
                let mut backoff = self.retry.map_or(RETRY, |(_, backoff)| backoff);
                let wait = backoff.fail();
                tracing::warn!(%error, retry_seconds = wait.as_secs_f32(), "cannot write the tables of Services");
                self.written.set_failed(error.to_string());
                self.retry = Some((Instant::now() + wait, backoff));
            }
        }
        Ok(())
    }
}

async fn until(retry: Option<(Instant, Backoff)>) {
    match retry {
        Some((time, _)) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
