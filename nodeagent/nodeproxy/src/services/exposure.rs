//! Keeps the [`Guard`] up to date, and tells Services by events what they did not get.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus, Service};
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, Informer};
use keelson_client::{Cached as _, ObjectKey, reference};
use keelson_objects::keys::GATEWAY_PORTS;
use keelson_process::BoxError;
use tokio::time::Instant;

use super::guard::{self, Guard, Reserved};
use super::planner::Plan;
use crate::context::Context;
use crate::listeners;
use crate::options::NodePortAddresses;

/// How soon a process that starts to listen has its port back from a Service.
const PERIOD: Duration = Duration::from_secs(5);
/// What is known of the kernel's ports is no older than this when a Service gets one.
const FRESH: Duration = Duration::from_millis(100);
const REASON: &str = "AddressNotServed";

pub struct Exposure {
    guard: Guard,
    read_at: Option<Instant>,
    /// The Services that want more than cluster IPs, with what each was told last.
    exposed: HashMap<ObjectKey, BTreeSet<String>>,
    /// The guard has changed since [`Exposure::take_outdated`].
    has_changed: bool,
    events: EventRecorder,
}

impl Exposure {
    pub fn new(context: &Context) -> Exposure {
        Exposure {
            guard: Guard {
                node_ports: context.options.nodeport_addresses.clone(),
                ..Guard::default()
            },
            read_at: None,
            exposed: HashMap::new(),
            has_changed: false,
            events: EventRecorder::new(
                &context.client,
                "kube-proxy",
                &context.node,
                &context.process.shutdown,
            ),
        }
    }

    pub fn reserve(&mut self, reserved: Reserved) {
        self.has_changed |= self.guard.reserved != reserved;
        self.guard.reserved = reserved;
    }

    /// Takes in what has become of the nodes that `events` name.
    pub fn follow_nodes(&mut self, nodes: &Informer<Node>, events: &[Event<Node>]) {
        let mut names = Vec::new();
        for event in events {
            match event {
                Event::Applied { new: node, .. } | Event::Deleted(node) => {
                    names.push(node.key().name)
                }
                Event::Resync => {
                    names.extend(self.guard.nodes.names().cloned());
                    names.extend(nodes.store().iter().map(|(key, _)| key.name.clone()));
                }
            }
        }
        for name in names {
            self.has_changed |= self.guard.nodes.set(&name, nodes.get("", &name).as_deref());
        }
    }

    /// Frees the ports that the gateway of this node has given up.
    pub fn follow_gateway(&mut self, own: Option<&Node>) {
        let annotations = own.and_then(|node| node.metadata.annotations.as_ref());
        self.has_changed |= self
            .guard
            .listeners
            .follow_gateway(annotations, std::time::Instant::now());
    }

    /// As the node's status lists them.
    pub fn own_addresses(&self) -> &BTreeSet<IpAddr> {
        &self.guard.reserved.own
    }

    /// See [`Guard::selected_addresses`].
    pub async fn selected_addresses(&mut self) -> Option<Vec<IpAddr>> {
        if self.read_at.is_none() && self.follows_addresses() {
            self.read_kernel().await;
        }
        self.guard.selected_addresses()
    }

    fn follows_addresses(&self) -> bool {
        self.guard.node_ports != NodePortAddresses::Primary
    }

    /// The Services that have to be planned again.
    pub fn take_outdated(&mut self) -> Vec<ObjectKey> {
        if std::mem::take(&mut self.has_changed) {
            self.exposed.keys().cloned().collect()
        } else {
            Vec::new()
        }
    }

    /// Resolves when it is time for [`Exposure::read_kernel`]: never, while all Services have
    /// cluster IPs only and no new address of the machine can change that.
    pub async fn due(&self) {
        let is_needed = !self.exposed.is_empty() || self.follows_addresses();
        match self.read_at.filter(|_| is_needed) {
            Some(read_at) => tokio::time::sleep_until(read_at + PERIOD).await,
            None => std::future::pending().await,
        }
    }

    pub async fn read_kernel(&mut self) {
        let read =
            || -> Result<_, BoxError> { Ok((listeners::read()?, guard::local_addresses()?)) };
        match keelson_process::spawn_blocking(read)
            .await
            .unwrap_or_else(|error| Err(error.into()))
        {
            Ok((present, local)) => {
                self.has_changed |= self
                    .guard
                    .listeners
                    .update(&present, std::time::Instant::now());
                self.has_changed |= self.guard.local != local;
                self.guard.local = local;
            }
            Err(error) => tracing::warn!(%error, "cannot read which ports of the node are in use"),
        }
        self.read_at = Some(Instant::now());
    }

    /// Takes from the plan what the Service may not have. `None` for a Service that wants nothing
    /// but cluster IPs.
    pub async fn filter(&mut self, key: &ObjectKey, plan: &mut Plan) -> Option<BTreeSet<String>> {
        if plan.routes.values().all(|route| route.cluster_ip) {
            self.exposed.remove(key);
            return None;
        }
        if self.read_at.is_none_or(|read_at| read_at.elapsed() > FRESH) {
            self.read_kernel().await;
        }
        Some(self.guard.filter(&key.namespace, plan))
    }

    /// Records an event for each rejection that is new.
    pub fn report(&mut self, key: &ObjectKey, service: &Service, rejections: BTreeSet<String>) {
        /// The most rejections reported for one Service, which may have thousands of addresses and
        /// ports.
        const REPORTED: usize = 10;
        let rejections: BTreeSet<String> = rejections.into_iter().take(REPORTED).collect();
        let told = self.exposed.entry(key.clone()).or_default();
        for rejection in rejections.difference(told) {
            self.events.warning(&reference(service), REASON, rejection);
        }
        *told = rejections;
    }
}

/// Keeps of a Node what the proxy reads.
pub fn slim(node: &mut Node) {
    if let Some(annotations) = &mut node.metadata.annotations {
        annotations.retain(|key, _| {
            [keelson_objects::cloud::PROVIDED_IPS, GATEWAY_PORTS].contains(&&**key)
        });
    }
    node.metadata.managed_fields = None;
    node.spec = node.spec.take().map(|spec| NodeSpec {
        pod_cidrs: spec.pod_cidrs,
        unschedulable: spec.unschedulable,
        ..NodeSpec::default()
    });
    node.status = node.status.take().map(|status| NodeStatus {
        addresses: status.addresses,
        daemon_endpoints: status.daemon_endpoints,
        ..NodeStatus::default()
    });
}
