//! The main loop: it probes the peers in rounds, and brings the filter, the routes and the device
//! in line with the members and their paths.
//!
//! An error of the kernel ends the process. The next process reads everything again, and creates
//! the device if it is gone.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use keelson_files::Volatile;
use keelson_mesh::{MAX_MTU, Report};
use keelson_process::BoxError;
use keelson_process::health::HealthCheck;
use keelson_process::liveness::Work;
use keelson_process::supervision::vital;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::device::Device;
use crate::filter::Filter;
use crate::membership::View;
use crate::options::Options;
use crate::peer::Peer;
use crate::probe::Probe;
use crate::relay::Relays;
use crate::routes::{self, Kind, Routes};
use crate::transport::Transport;

/// A round of probes takes one more second for this many peers, which bounds the rate of probes in
/// a large cluster.
const PEERS_PER_SECOND: usize = 50;
/// The delay between a probe's reply and the next sync, so that the replies of one round are
/// applied together.
const SETTLE: Duration = Duration::from_millis(20);
const REPAIR_PERIOD: Duration = Duration::from_secs(5);

pub struct Mesh<'a> {
    options: &'a Options,
    device: Device,
    routes: Routes,
    filters: Vec<Filter>,
    transport: Arc<Transport>,
    replies: mpsc::Receiver<Probe>,
    relays: Relays<'a>,
    view: View,
    /// The other members that have a key, by their UIDs.
    peers: HashMap<String, Peer>,
    report: Option<Report>,
    next_repair: Instant,
}

impl<'a> Mesh<'a> {
    pub async fn open(options: &'a Options) -> Result<Mesh<'a>, BoxError> {
        let (connection, netlink, _) = rtnetlink::new_connection()?;
        vital::spawn("netlink", connection);
        // This frees the UDP port for WireGuard.
        keelson_netlink::remove_link(&netlink, keelson_mesh::VXLAN_DEVICE).await?;
        let (transport, replies) =
            Transport::open(&options.hostname_override, &options.cluster_cidr).await?;
        let filter = |(pods, port): (&IpNet, u16)| {
            Filter::new(*pods, &options.cni_bridge, options.is_behind_nat(), port)
        };
        Ok(Mesh {
            options,
            device: Device::open(&netlink).await?,
            routes: Routes::open(netlink).await?,
            filters: options
                .cluster_cidr
                .iter()
                .zip(transport.ports())
                .map(filter)
                .collect(),
            relays: Relays::new(options, transport.switch.clone()),
            transport: transport.clone(),
            replies,
            view: View::default(),
            peers: HashMap::new(),
            report: Report::read(&options.runtime_dir),
            next_repair: Instant::now(),
        })
    }

    pub async fn run(
        &mut self,
        views: &mut watch::Receiver<Option<View>>,
        configured: &HealthCheck,
    ) -> Result<(), BoxError> {
        // Until the members are known, what an earlier process has set up is left alone.
        views.wait_for(Option::is_some).await?;
        views.mark_changed();
        let (work, mut next_round, mut next_sync) = (
            Work::new("the configuration of WireGuard"),
            Instant::now(),
            Instant::now(),
        );
        loop {
            let view = tokio::select! {
                biased;
                changed = views.changed() => changed.map(|()| views.borrow_and_update().clone())?,
                () = sleep_until(next_sync) => None,
                Some(reply) = self.replies.recv() => {
                    if self.peers.get_mut(&reply.target).is_some_and(|peer| peer.path.has_replied(reply.token, reply.size)) {
                        next_sync = next_sync.min(Instant::now() + SETTLE);
                    }
                    continue;
                }
            };
            let _pending = work.begin();
            match view {
                Some(view) => self.follow(view).await?,
                None => self.sync().await?,
            }
            if Instant::now() >= next_round {
                self.probe();
                next_round = Instant::now()
                    + Duration::from_secs(1 + (self.peers.len() / PEERS_PER_SECOND) as u64);
            }
            if self.view.keys.current.is_some() {
                configured.set_ok();
            }
            next_sync = next_round;
        }
    }

    async fn follow(&mut self, view: View) -> Result<(), BoxError> {
        let mut earlier = std::mem::take(&mut self.peers);
        let stays = |peer: &Peer| {
            view.others
                .get(&peer.name)
                .is_some_and(|it| it.uid == peer.member.uid && it.key.is_some())
        };
        earlier
            .values()
            .filter(|peer| !stays(peer))
            .for_each(|peer| self.transport.close_proxy(&peer.name));
        for (name, member) in view
            .others
            .iter()
            .filter(|(_, member)| member.key.is_some())
        {
            let reported = self
                .report
                .as_ref()
                .and_then(|report| report.peers.get(name));
            let mut peer = match earlier.remove(&member.uid) {
                Some(peer) => peer,
                None => Peer::new(
                    name,
                    member.clone(),
                    self.transport.open_proxy(name).await?,
                    reported,
                ),
            };
            peer.member.clone_from(member);
            self.peers.insert(member.uid.clone(), peer);
        }
        self.transport.own_uid.write().clone_from(&view.own.uid);
        self.relays.follow(&view);
        let before = std::mem::replace(&mut self.view, view);
        if before.own.subnets != self.view.own.subnets {
            self.next_repair = Instant::now();
        }
        let new_key = self
            .view
            .keys
            .current
            .as_ref()
            .filter(|key| before.keys.current.as_ref() != Some(key));
        if let Some(key) = new_key {
            self.device.set_key(key).await?;
            tracing::info!(key = String::from(key.public), "using a WireGuard key");
            self.peers.values().for_each(Peer::wake);
        }
        self.sync().await
    }

    fn probe(&mut self) {
        let servers = self
            .peers
            .values()
            .filter(|peer| peer.member.is_server && self.transport.switch.is_connected(&peer.name));
        let servers = Vec::from_iter(servers.map(|server| server.name.clone()));
        self.peers
            .values_mut()
            .for_each(|peer| peer.probe(&self.transport, &servers));
    }

    async fn sync(&mut self) -> Result<(), BoxError> {
        let View {
            own,
            others,
            keys,
            services,
        } = &self.view;
        for filter in &mut self.filters {
            let addresses = others
                .values()
                .flat_map(|member| &member.addresses)
                .copied();
            filter
                .apply(&own.subnets, services, addresses)
                .map_err(|error| format!("cannot write the tunnel's filter: {error}"))?;
        }
        if Instant::now() >= self.next_repair {
            let repaired = self
                .routes
                .repair(&self.options.cluster_cidr, &own.subnets)
                .await;
            repaired.map_err(|error| format!("cannot set up the tunnel's device: {error}"))?;
            self.next_repair = Instant::now() + REPAIR_PERIOD;
        }
        self.routes
            .apply(self.wanted_routes())
            .await
            .map_err(|error| format!("cannot set the tunnel's routes: {error}"))?;
        let mut states = self.device.peers().await?;
        for peer in self.peers.values_mut().filter(|_| keys.current.is_some()) {
            let Some(key) = peer.member.key else { continue };
            peer.configure(&mut self.device, key, states.remove(&key))
                .await?;
        }
        for revoked in states.into_keys() {
            self.device.remove_peer(revoked).await?;
        }
        self.write_report();
        Ok(())
    }

    fn wanted_routes(&self) -> routes::Table {
        let mut wanted = routes::Table::from_iter(
            self.options
                .cluster_cidr
                .iter()
                .map(|pods| ((Kind::Blackhole, *pods), MAX_MTU)),
        );
        for member in self.view.others.values() {
            let mtu = self
                .peers
                .get(&member.uid)
                .map_or(MAX_MTU, |peer| peer.path.mtu());
            let overlay = member.overlay.iter().copied().map(IpNet::from);
            wanted.extend(
                overlay
                    .clone()
                    .map(|network| ((Kind::Blackhole, network), MAX_MTU)),
            );
            wanted.extend(
                member
                    .subnets
                    .iter()
                    .copied()
                    .chain(overlay)
                    .map(|network| ((Kind::Tunnel, network), mtu)),
            );
            wanted.extend(
                member
                    .addresses
                    .iter()
                    .map(|address| ((Kind::Marked, IpNet::from(*address)), mtu)),
            );
        }
        wanted
    }

    fn write_report(&mut self) {
        let peers = self
            .peers
            .values()
            .map(|peer| (peer.name.clone(), peer.report()))
            .collect();
        let report = Report {
            in_kernel: matches!(self.device, Device::Kernel(_)),
            peers,
        };
        if self.report.as_ref() == Some(&report) {
            return;
        }
        let text = serde_json::to_vec(&report).expect("a report is always JSON");
        if let Err(error) = Volatile.write(&Report::file(&self.options.runtime_dir), &text, 0o600) {
            return tracing::warn!(%error, "cannot report the tunnel's paths");
        }
        let before = self.report.take().unwrap_or_default();
        for (peer, now) in &report.peers {
            let path = now.describe(peer).to_string();
            if before
                .peers
                .get(peer)
                .is_none_or(|then| then.describe(peer).to_string() != path)
            {
                tracing::info!(peer, path, "the path has changed");
            }
        }
        self.report = Some(report);
    }
}
