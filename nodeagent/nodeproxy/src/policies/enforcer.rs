//! Follows policies, and pods while there are policies: many clusters have none, and pods are many.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use keelson_client::informer::{Event, Informer, InformerOptions, Subscription};
use keelson_client::{Cached, ObjectKey};
use keelson_nftables::{IpVersion, dump};
use keelson_process::{BoxError, next_poll};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, sleep_until};

use super::bridge_ports::{self, BridgePorts, Isolated, Ports};
use super::gate::{Gate, Request};
use super::gateways::Gateway;
use super::kernel::Kernel;
use super::planner::Planner;
use super::pod::Pod;
use super::policy::Policy;
use super::ruleset::Ruleset;
use crate::context::Context;

/// How often the kernel is asked whether anything in nftables has changed, which is one short
/// message.
const POLL: Duration = Duration::from_secs(2);
/// How often the tables and the bridge's ports are checked in any case.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// How soon the kernel gets again what it refused.
const RETRY: Duration = Duration::from_secs(1);

/// Enforces the cluster's policies on this node until the process stops. The rules outlive the
/// process.
pub async fn enforce(context: Context) -> Result<(), BoxError> {
    // On a thread that may wait for the kernel.
    keelson_process::spawn(async move {
        keelson_process::supervised!("network-policies", enforce_anew(context.clone())).await
    })
    .await?
}

async fn enforce_anew(context: Context) -> Result<(), BoxError> {
    let gate = Gate::open(&context.options.runtime_dir)?;
    let kernels = IpVersion::BOTH.map(|version| Kernel::new(version, &context.options.cluster_dns));
    let (ports, isolated) = (BridgePorts::default(), Isolated::new());
    Enforcer {
        context,
        gate,
        kernels,
        ports,
        isolated,
        are_ports_stale: true,
        waiting: Vec::new(),
        generation: None,
    }
    .run()
    .await
}

struct Enforcer {
    context: Context,
    gate: Gate,
    /// For [`IpVersion::BOTH`]. Pods' addresses say which of them has rules, so no flag can leave a
    /// family open.
    kernels: [Kernel; 2],
    ports: BridgePorts,
    isolated: Isolated,
    /// Other pods are isolated, or the bridge may have other ports, since they were closed.
    are_ports_stale: bool,
    /// Pods that start when their rules are in force.
    waiting: Vec<Request>,
    /// The generation of nftables at the last poll.
    generation: Option<u32>,
}

/// What is followed while there are policies.
struct Sources {
    policies: Subscription<NetworkPolicy>,
    pods: Subscription<Pod>,
    gateways: Subscription<Gateway>,
    namespaces: Subscription<Namespace>,
}

#[derive(PartialEq, Eq)]
enum Ending {
    Stopped,
    NoPolicies,
    /// Changes were lost; what the caches hold now is all that counts.
    Resync,
}

impl Enforcer {
    async fn run(mut self) -> Result<(), BoxError> {
        let policies: Informer<NetworkPolicy> = Informer::start(
            &self.context.client,
            InformerOptions::default(),
            &self.context.process.shutdown,
        );
        if !policies.synced().await {
            return Ok(());
        }
        loop {
            if policies.store().is_empty() && !self.rest(&policies).await? {
                return Ok(());
            }
            let api = self.context.client.resource::<Pod>(&Pod::resource(), "");
            let pods = Informer::start_on(
                api,
                InformerOptions::default(),
                &self.context.process.shutdown,
            );
            let api = self
                .context
                .client
                .resource::<Gateway>(&Gateway::resource(), "");
            let gateways = Informer::start_on(
                api,
                InformerOptions::default(),
                &self.context.process.shutdown,
            );
            let namespaces = &self.context.namespaces;
            if !pods.synced().await || !gateways.synced().await || !namespaces.synced().await {
                return Ok(());
            }
            let sources = Sources {
                policies: policies.subscribe(),
                pods: pods.subscribe(),
                gateways: gateways.subscribe(),
                namespaces: namespaces.subscribe(),
            };
            if self.follow(sources, &policies).await == Ending::Stopped {
                return Ok(());
            }
        }
    }

    /// Leaves nothing in the kernel and no pod waiting until there is a policy. False when the
    /// process stops before.
    async fn rest(&mut self, policies: &Informer<NetworkPolicy>) -> Result<bool, BoxError> {
        let mut changes = policies.subscribe();
        let mut is_clear = self.write(Default::default());
        self.close_ports().await;
        for request in self.waiting.drain(..) {
            // A requester that no longer waits needs no response.
            let _ = request.response.send(());
        }
        self.gate.pass_all()?;
        while policies.store().is_empty() {
            tokio::select! {
                batch = changes.batch() => if batch.is_none() { return Ok(false) },
                () = sleep(CHECK_EVERY), if !is_clear => is_clear = self.write(Default::default()),
                () = nftables_change(&mut self.generation), if is_clear => {
                    is_clear = self.is_intact() || self.write(Default::default());
                    self.close_ports().await;
                }
            }
        }
        self.gate.ask_all()?;
        Ok(true)
    }

    async fn follow(&mut self, mut sources: Sources, policies: &Informer<NetworkPolicy>) -> Ending {
        let mut planner = Planner::new(&self.context.node, &self.context.options.cluster_dns);
        // Its names of sets begin anew.
        self.kernels.iter_mut().for_each(Kernel::forget);
        let mut in_force = false;
        let mut next_check = Instant::now() + CHECK_EVERY;
        if let Err(ending) = sources.take_ready(&mut planner) {
            return ending;
        }
        loop {
            let known = self.announce(&mut planner);
            if planner.is_stale() || !in_force {
                in_force = self.write(planner.rulesets());
            }
            // A new sandbox has a new port, also if it has the same address.
            self.are_ports_stale |= !known.is_empty();
            self.close_ports().await;
            if in_force {
                for request in known {
                    let _ = request.response.send(());
                }
            } else {
                self.waiting.extend(known);
                next_check = Instant::now() + RETRY;
            }
            tokio::select! {
                ending = sources.change(&mut planner) => if let Err(ending) = ending { return ending },
                request = self.gate.next() => self.waiting.push(request),
                () = nftables_change(&mut self.generation) => in_force = self.is_intact() && in_force,
                () = sleep_until(next_check) => {
                    next_check = Instant::now() + CHECK_EVERY;
                    self.are_ports_stale = true;
                    in_force = in_force && self.is_intact();
                }
            }
            if policies.store().is_empty() {
                return Ending::NoPolicies;
            }
        }
    }

    /// Tells the planner of the addresses of waiting pods. Returns those that it knows.
    fn announce(&mut self, planner: &mut Planner) -> Vec<Request> {
        self.waiting.retain(|request| !request.response.is_closed());
        let is_known = |request: &mut Request| {
            planner.announce(&request.pod, &request.uid, &request.addresses)
        };
        self.waiting.extract_if(.., is_known).collect()
    }

    fn write(&mut self, rulesets: [Ruleset; 2]) -> bool {
        let isolated: Isolated = rulesets
            .iter()
            .flat_map(|ruleset| &ruleset.isolated)
            .copied()
            .collect();
        self.are_ports_stale |= isolated != self.isolated;
        self.isolated = isolated;
        let mut in_force = true;
        for (kernel, ruleset) in self.kernels.iter_mut().zip(rulesets) {
            if let Err(error) = block_in_place(|| kernel.write(ruleset)) {
                tracing::error!(%error, "the rules of network policies cannot be written");
                in_force = false;
            }
        }
        in_force
    }

    /// No pod waits for a kernel that has no nftables for bridges: the rest of its policies holds
    /// there.
    async fn close_ports(&mut self) {
        if !std::mem::take(&mut self.are_ports_stale) {
            return;
        }
        let closed = async {
            let ports = if self.isolated.is_empty() {
                Ports::new()
            } else {
                bridge_ports::read().await?
            };
            Ok::<_, BoxError>(block_in_place(|| self.ports.write(&ports, &self.isolated))?)
        };
        if let Err(error) = closed.await {
            tracing::warn!(%error, "isolated pods may be reached at their link-local IPv6 addresses");
        }
    }

    fn is_intact(&mut self) -> bool {
        self.are_ports_stale |= !block_in_place(|| self.ports.is_intact()).unwrap_or(true);
        let is_intact = self
            .kernels
            .iter()
            .all(|kernel| block_in_place(|| kernel.is_intact()).unwrap_or(true));
        if !is_intact {
            tracing::warn!(
                "another process removed or replaced the NetworkPolicy rules, restoring them"
            );
            self.kernels.iter_mut().for_each(Kernel::forget);
        }
        is_intact
    }
}

/// Resolves when any table has changed since the generation `seen`.
async fn nftables_change(seen: &mut Option<u32>) {
    let before = *seen;
    while *seen == before {
        next_poll(POLL).await;
        *seen = dump::generation().ok();
    }
}

impl Sources {
    /// Waits for a change, and takes whatever else is there: many changes are one difference for
    /// the kernel.
    async fn change(&mut self, planner: &mut Planner) -> Result<(), Ending> {
        tokio::select! {
            batch = self.policies.batch() => take(batch, planner, put_policy, Planner::remove_policy)?,
            batch = self.pods.batch() => take(batch, planner, Planner::put_pod, Planner::remove_pod)?,
            batch = self.gateways.batch() => take(batch, planner, put_gateway, Planner::remove_pod)?,
            batch = self.namespaces.batch() => take(batch, planner, put_namespace, remove_namespace)?,
        }
        self.take_ready(planner)
    }

    fn take_ready(&mut self, planner: &mut Planner) -> Result<(), Ending> {
        take(
            Some(self.namespaces.take_ready()),
            planner,
            put_namespace,
            remove_namespace,
        )?;
        take(
            Some(self.pods.take_ready()),
            planner,
            Planner::put_pod,
            Planner::remove_pod,
        )?;
        take(
            Some(self.gateways.take_ready()),
            planner,
            put_gateway,
            Planner::remove_pod,
        )?;
        take(
            Some(self.policies.take_ready()),
            planner,
            put_policy,
            Planner::remove_policy,
        )
    }
}

fn take<K: Cached>(
    batch: Option<Vec<Event<K>>>,
    planner: &mut Planner,
    put: fn(&mut Planner, Arc<K>),
    remove: fn(&mut Planner, &ObjectKey),
) -> Result<(), Ending> {
    for event in batch.ok_or(Ending::Stopped)? {
        match event {
            Event::Applied { new, .. } => put(planner, new),
            Event::Deleted(object) => remove(planner, &object.key()),
            Event::Resync => return Err(Ending::Resync),
        }
    }
    Ok(())
}

fn put_policy(planner: &mut Planner, policy: Arc<NetworkPolicy>) {
    planner.put_policy(Policy::new(&policy));
}

fn put_gateway(planner: &mut Planner, gateway: Arc<Gateway>) {
    planner.put_pod(gateway.pod.clone());
}

fn put_namespace(planner: &mut Planner, namespace: Arc<Namespace>) {
    planner.put_namespace(
        &namespace.key().name,
        Some(namespace.metadata.labels.clone().into()),
    );
}

fn remove_namespace(planner: &mut Planner, key: &ObjectKey) {
    planner.put_namespace(&key.name, None);
}
