//! Follows the cluster's Nodes, and publishes this node's key and endpoints.
//!
//! What it knows is also kept in the runtime directory, so that a restarted process needs no API server. A reboot forgets it, and so
//! no private key reaches a disk, a backup or a cloned machine.

use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{Client, Patch};
use keelson_files::Volatile;
use keelson_mesh::{ANNOTATION, PORT};
use keelson_process::{BoxError, Shutdown, next_poll};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::keys::{Clocks, Keys};
use crate::members::{Announcement, Member, Members, without_conflicts};
use crate::options::Options;
use crate::probe::any_address;

/// The clock and the machine's address are checked this often, and the Node is patched no more often.
const PERIOD: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    pub keys: Keys,
    pub own: Member,
    pub others: Members,
}

pub struct Membership<'a> {
    options: &'a Options,
    client: Client,
    nodes: Informer<Node>,
    file: PathBuf,
    /// These are the members as their Nodes describe them, with any conflicts.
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
        let file = keelson_mesh::directory(&options.runtime_dir).join("view.json");
        let saved: Option<View> = keelson_files::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok());
        publisher.send_replace(saved.clone());
        let nodes = Informer::start(&client, InformerOptions::default().transform(trim), shutdown);
        Membership { options, client, nodes, file, claimed: Members::new(), view: saved.unwrap_or_default(), publisher }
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
        let Event::Applied { new, .. } = event else { return true };
        let known = new.metadata.name.as_ref().and_then(|name| self.claimed.get(name));
        known != Some(&Member::of(new, &self.options.cluster_cidr))
    }

    fn read_members(&mut self) {
        let (nodes, pods) = (self.nodes.store(), &self.options.cluster_cidr);
        self.claimed = nodes.iter().map(|(key, node)| (key.name.to_string(), Member::of(node, pods))).collect();
        let mut members = without_conflicts(self.claimed.clone());
        for (node, _) in members.iter().filter(|(name, member)| self.claimed[*name] != **member) {
            tracing::warn!(node, "the node claims the key or the addresses of another one, and does not get them");
        }
        self.view.own = members.remove(&self.options.hostname_override).unwrap_or_default();
        for member in members.values_mut() {
            // An outdated Node may still list an address that this machine has now.
            member.addresses.retain(|address| !self.options.node_ip.contains(address));
        }
        self.view.others = members;
    }

    fn share_view(&self) -> Result<(), BoxError> {
        if let Err(error) = Volatile.write(&self.file, &serde_json::to_vec(&self.view)?, 0o600) {
            tracing::warn!(%error, "after a restart, the tunnel will need the API server");
            // The earlier view may have a node that has been removed since.
            Volatile.remove(&self.file)?;
        }
        self.publisher.send_replace(Some(self.view.clone()));
        Ok(())
    }

    /// Advances the keys, and returns what the Node should show unless it does so already.
    fn pending_announcement(&mut self) -> Option<Announcement> {
        let published = Announcement::of(&*self.nodes.get("", &self.options.hostname_override)?);
        let key = self.view.keys.reconcile(published.as_ref().map(|it| it.key), Clocks::now());
        let endpoints = self.options.advertise_address.into_iter().chain(self.site_address()).collect();
        Some(Announcement { key, endpoints }).filter(|wanted| Some(wanted) != published.as_ref())
    }

    /// Returns the private address of a node behind NAT, at which the nodes of its own site reach it. Nothing is sent.
    fn site_address(&self) -> Option<IpAddr> {
        if !self.options.is_behind_nat() {
            return None;
        }
        let server =
            *self.view.others.values().filter(|member| member.is_server).find_map(|it| it.endpoints.first())?;
        let socket = UdpSocket::bind((any_address(server), 0)).ok()?;
        socket.connect((server, PORT)).and_then(|()| socket.local_addr()).ok().map(|source| source.ip())
    }

    async fn publish(&self, announcement: &Announcement) -> Result<(), BoxError> {
        let patch = json!({ "metadata": { "annotations": { ANNOTATION: serde_json::to_string(announcement)? } } });
        let nodes = self.client.all::<Node>();
        timeout(TIMEOUT, nodes.patch(&self.options.hostname_override, &Patch::Merge(patch))).await??;
        Ok(())
    }
}

fn trim(node: &mut Node) {
    node.status = node.status.take().map(|status| NodeStatus { addresses: status.addresses, ..NodeStatus::default() });
}
