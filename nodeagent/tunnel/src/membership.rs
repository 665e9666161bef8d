//! Follows the cluster's Nodes and ServiceCIDRs, and publishes this node's key and endpoints.
//!
//! The resulting [`View`] is also kept in the runtime directory, so that a restarted process needs
//! no API server. A reboot forgets it, and so no private key reaches a disk, a backup or a cloned
//! machine. Only an autonomous node has a second copy, in its offline cache.

use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{Client, Patch};
use keelson_files::{Durability, Durable, Volatile};
use keelson_mesh::{ANNOTATION, Announcement, PORT};
use keelson_process::{BoxError, Shutdown, next_poll};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::keys::{Clocks, Keys};
use crate::members::{Member, Members, announcement_of, without_conflicts};
use crate::options::Options;
use crate::probe::any_address;

/// How often the clock, the machine's address and the ServiceCIDRs are checked. It is also the
/// minimum time between two patches of the Node.
const PERIOD: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    pub keys: Keys,
    pub own: Member,
    pub others: Members,
    /// The ranges of cluster IPs.
    #[serde(default)]
    pub services: Vec<IpNet>,
}

pub struct Membership<'a> {
    options: &'a Options,
    client: Client,
    nodes: Informer<Node>,
    ranges: Informer<ServiceCIDR>,
    /// The members as their Nodes describe them, before conflicts are removed.
    claimed: Members,
    view: View,
    publisher: watch::Sender<Option<View>>,
}

impl<'a> Membership<'a> {
    pub fn start(
        options: &'a Options,
        client: Client,
        shutdown: &Shutdown,
        publisher: watch::Sender<Option<View>>,
    ) -> Self {
        let saved: Option<View> = view_files(options)
            .find_map(|(_, file)| serde_json::from_slice(&keelson_files::read(&file).ok()?).ok());
        publisher.send_replace(saved.clone());
        let nodes = Informer::start(
            &client,
            InformerOptions::default().transform(trim),
            shutdown,
        );
        let ranges = Informer::start(&client, InformerOptions::default(), shutdown);
        let view = saved.unwrap_or_default();
        Membership {
            options,
            client,
            nodes,
            ranges,
            claimed: Members::new(),
            view,
            publisher,
        }
    }

    pub async fn follow(&mut self) -> Result<(), BoxError> {
        let mut changes = self.nodes.subscribe();
        if !self.nodes.synced().await {
            return Ok(());
        }
        let (mut has_changed, mut next_patch) = (true, Instant::now());
        loop {
            if has_changed {
                self.read_members();
            }
            has_changed |= self.read_ranges();
            let keys_before = self.view.keys.clone();
            let announcement = self.pending_announcement();
            if has_changed || keys_before != self.view.keys {
                self.share_view()?;
            }
            if let Some(announcement) = announcement.filter(|_| Instant::now() >= next_patch) {
                if let Err(error) = self.publish(&announcement).await {
                    tracing::warn!(%error, "cannot publish the node's WireGuard key");
                }
                next_patch = Instant::now() + PERIOD;
            }
            has_changed = tokio::select! {
                batch = changes.batch() => match batch {
                    Some(events) => events.iter().any(|event| self.changes_a_member(event)),
                    None => return Ok(()),
                },
                () = next_poll(PERIOD) => false,
            };
        }
    }

    fn changes_a_member(&self, event: &Event<Node>) -> bool {
        let Event::Applied { new, .. } = event else {
            return true;
        };
        let known = new
            .metadata
            .name
            .as_ref()
            .and_then(|name| self.claimed.get(name));
        known != Some(&Member::of(new, &self.options.cluster_cidr))
    }

    fn read_members(&mut self) {
        let (nodes, pods) = (self.nodes.store(), &self.options.cluster_cidr);
        self.claimed = nodes
            .iter()
            .map(|(key, node)| (key.name.to_string(), Member::of(node, pods)))
            .collect();
        let mut members = without_conflicts(self.claimed.clone());
        for (node, _) in members
            .iter()
            .filter(|(name, member)| self.claimed[*name] != **member)
        {
            tracing::warn!(
                node,
                "the node claims the key or the addresses of another one, and does not get them"
            );
        }
        self.view.own = members
            .remove(&self.options.hostname_override)
            .unwrap_or_default();
        for member in members.values_mut() {
            // An outdated Node may still list an address that this machine has now.
            member
                .addresses
                .retain(|address| !self.options.node_ip.contains(address));
        }
        self.view.others = members;
    }

    /// Updates the ranges of cluster IPs, and returns true if they have changed. The saved ranges
    /// hold until the API server has listed the ServiceCIDRs.
    fn read_ranges(&mut self) -> bool {
        let mut ranges = Vec::from_iter(
            self.ranges
                .store()
                .values()
                .flat_map(|range| keelson_host_claims::ranges::in_use(range)),
        );
        ranges.sort();
        self.ranges.has_synced()
            && std::mem::replace(&mut self.view.services, ranges) != self.view.services
    }

    fn share_view(&self) -> Result<(), BoxError> {
        for (durability, file) in view_files(self.options) {
            if let Err(error) = durability.write(&file, &serde_json::to_vec(&self.view)?, 0o600) {
                // Remove the outdated file, which may list a node that has been removed since.
                let is_removed = durability.remove(&file).is_ok();
                tracing::warn!(file = %file.display(), %error, is_removed, "cannot save the tunnel's key and peers");
            }
        }
        self.publisher.send_replace(Some(self.view.clone()));
        Ok(())
    }

    /// Advances the key rotation, and returns the announcement that the Node should have, unless it
    /// has that already.
    fn pending_announcement(&mut self) -> Option<Announcement> {
        let published = announcement_of(&*self.nodes.get("", &self.options.hostname_override)?);
        let key = self
            .view
            .keys
            .reconcile(published.as_ref().map(|it| it.key), Clocks::now());
        let endpoints = self
            .options
            .advertise_address
            .into_iter()
            .chain(self.site_address())
            .collect();
        Some(Announcement { key, endpoints }).filter(|wanted| Some(wanted) != published.as_ref())
    }

    /// Returns the private address of a node behind NAT, at which the nodes of its own site reach
    /// it. Connecting a UDP socket finds the address without sending anything.
    fn site_address(&self) -> Option<IpAddr> {
        if !self.options.is_behind_nat() {
            return None;
        }
        let server = *self
            .view
            .others
            .values()
            .filter(|member| member.is_server)
            .find_map(|it| it.endpoints.first())?;
        let socket = UdpSocket::bind((any_address(server), 0)).ok()?;
        socket
            .connect((server, PORT))
            .and_then(|()| socket.local_addr())
            .ok()
            .map(|source| source.ip())
    }

    async fn publish(&self, announcement: &Announcement) -> Result<(), BoxError> {
        let patch = json!({ "metadata": { "annotations": { ANNOTATION: serde_json::to_string(announcement)? } } });
        let nodes = self.client.all::<Node>();
        timeout(
            TIMEOUT,
            nodes.patch(&self.options.hostname_override, &Patch::Merge(patch)),
        )
        .await??;
        Ok(())
    }
}

fn view_files(options: &Options) -> impl Iterator<Item = (Durability, PathBuf)> {
    let directories = [
        (
            Volatile,
            Some(keelson_mesh::directory(&options.runtime_dir)),
        ),
        (Durable, options.offline_cache_dir.clone()),
    ];
    directories
        .into_iter()
        .filter_map(|(durability, directory)| Some((durability, directory?.join("view.json"))))
}

fn trim(node: &mut Node) {
    node.status = node.status.take().map(|status| NodeStatus {
        addresses: status.addresses,
        ..NodeStatus::default()
    });
}
