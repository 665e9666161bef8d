//! Drivers make themselves known by a socket in `plugins_registry`, and are gone when it is.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::Informer;
use keelson_process::{Backoff, BoxError, Shutdown};
use nodeagent_host::watch_file::DirectoryWatch;
use tokio::time::timeout;

use super::Csi;
use super::driver::Driver;
use crate::plugins::registry::{self, FOLDER, PluginInfo, Socket, sockets};

/// Between scans when nothing happens; also between two publications for a driver that asks for
/// them.
const PERIOD: Duration = Duration::from_secs(60);
const FIRST_RETRY: Duration = Duration::from_millis(100);
/// A plugin that hangs keeps those that come after it waiting for no longer.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Known {
    /// The newest last, so that it counts where a driver has two, as during its update.
    plugins: BTreeMap<Socket, Arc<Driver>>,
    /// The sockets of device plugins and DRA drivers, which register elsewhere.
    others: BTreeSet<Socket>,
    /// The uid of the Node for which the API has all of them.
    announced: Option<String>,
}

impl Csi {
    /// Keeps track of the drivers until the process stops.
    #[keelson_process::boxed]
    pub async fn run(&self, nodes: Informer<Node>, shutdown: &Shutdown) -> Result<(), BoxError> {
        tokio::select! {
            outcome = self.follow(nodes) => outcome,
            () = self.keep_limits() => Ok(()),
            () = shutdown.begun() => Ok(()),
        }
    }

    async fn follow(&self, nodes: Informer<Node>) -> Result<(), BoxError> {
        // A machine may be out of watches; then the period has to do.
        let watch = DirectoryWatch::new(&self.root.join(FOLDER)).ok();
        let mut known = Known::default();
        let mut retry = Backoff::new(FIRST_RETRY, PERIOD);
        nodes.synced().await;
        loop {
            let uid = nodes
                .get("", &self.node)
                .and_then(|node| node.metadata.uid.clone());
            let is_settled = match uid {
                Some(uid) => self.settle(&mut known, uid).await,
                None => false,
            };
            self.reminder.notify_one();
            let wait = if is_settled { PERIOD } else { retry.fail() };
            let changed = async {
                match &watch {
                    Some(watch) => watch.changed().await,
                    None => std::future::pending().await,
                }
            };
            if timeout(wait, changed).await.is_ok() || is_settled {
                retry.reset();
            }
        }
    }

    /// False if something has to be tried again.
    async fn settle(&self, known: &mut Known, node_uid: String) -> bool {
        let sockets = sockets(&self.root.join(FOLDER));
        let before = known.plugins.len();
        known.plugins.retain(|socket, _| sockets.contains(socket));
        known.others.retain(|socket| sockets.contains(socket));
        let is_stale = known.plugins.len() < before || known.announced.as_ref() != Some(&node_uid);
        let new: Vec<Socket> = sockets
            .difference(&known.others)
            .filter(|socket| !known.plugins.contains_key(socket))
            .cloned()
            .collect();
        let meet = |socket: Socket| async move {
            match PluginInfo::of(&socket.1).await {
                Ok(info) => Ok((timeout(TIMEOUT, self.meet(&socket.1, info)).await, socket)),
                Err(error) => Err((error, socket)),
            }
        };
        let mut met: FuturesUnordered<_> = new.into_iter().map(meet).collect();
        let mut is_settled = true;
        self.offer(known);
        while let Some(meeting) = met.next().await {
            let (driver, socket) = match meeting {
                Ok(met) => met,
                // Nobody is told: a plugin that has taken over a dead socket's name meanwhile would
                // end at this news.
                Err((error, socket)) => {
                    tracing::warn!(socket = %socket.1.display(), %error, "cannot register a plugin");
                    is_settled = false;
                    continue;
                }
            };
            let outcome = match driver {
                Ok(Ok(Some(driver))) => self.admit(known, &socket, driver).await,
                Ok(Ok(None)) => {
                    known.others.insert(socket);
                    continue;
                }
                Ok(Err(why)) => Err(why),
                Err(late) => Err(late.into()),
            };
            is_settled &= outcome.is_ok();
            let error = outcome.err().map(|why| why.to_string());
            if let Some(error) = &error {
                tracing::warn!(socket = %socket.1.display(), error, "cannot register a plugin");
            }
            registry::notify(&socket.1, error).await;
        }
        let told = async {
            if is_stale {
                known.announced = None;
                *self.reported.lock().await = None;
                self.announce(&by_name(known)).await?;
                known.announced = Some(node_uid);
            }
            self.notice_unmounted()?;
            self.identify().await?;
            self.report_uses().await
        };
        let told = told.await.inspect_err(
            |error| tracing::warn!(%error, "cannot report the node's CSI drivers yet"),
        );
        is_settled && told.is_ok()
    }

    async fn meet(&self, socket: &Path, info: PluginInfo) -> Result<Option<Driver>, BoxError> {
        match info.kind.as_str() {
            registry::CSI_PLUGIN => {}
            registry::DEVICE_PLUGIN | registry::DRA_PLUGIN => return Ok(None),
            other => return Err(format!("no handler registered for plugin type: {other}").into()),
        }
        let versions = &info.supported_versions;
        if !versions
            .iter()
            .any(|version| version.trim_start_matches('v').starts_with("1."))
        {
            return Err(format!(
                "none of the versions {versions:?} is supported: this node speaks CSI 1"
            )
            .into());
        }
        Ok(Some(
            Driver::meet(&self.root, &info.name, info.named_endpoint(socket)).await?,
        ))
    }

    /// A driver counts once the API server has taken what it says of itself.
    async fn admit(
        &self,
        known: &mut Known,
        socket: &Socket,
        driver: Driver,
    ) -> Result<(), BoxError> {
        let mut drivers = by_name(known);
        drivers.insert(&driver.name, &driver);
        self.announce(&drivers).await?;
        tracing::info!(driver = driver.name, "a CSI driver has registered");
        known.plugins.insert(socket.clone(), Arc::new(driver));
        self.offer(known);
        Ok(())
    }

    fn offer(&self, known: &Known) {
        self.drivers.send_replace(
            known
                .plugins
                .values()
                .map(|driver| (driver.name.clone(), driver.clone()))
                .collect(),
        );
    }
}

fn by_name(known: &Known) -> BTreeMap<&str, &Driver> {
    known
        .plugins
        .values()
        .map(|driver| (driver.name.as_str(), driver.as_ref()))
        .collect()
}
