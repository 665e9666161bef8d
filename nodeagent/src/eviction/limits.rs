//! Pods that write more than they said they would leave, however much the node has free.

use std::collections::HashSet;
use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt as _};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_formats::quantity;
use keelson_formats::quantity::Format;
use keelson_process::BoxError;
use nodeagent_host::fairness::throttled;
use nodeagent_host::machine::pressure::Resource;
use nodeagent_host::resources::quantity_value;
use nodeagent_pods::state_file;
use nodeagent_resources::spec::{self, Role};
use nodeagent_resources::volumes;
use nodeagent_runtime::Space;
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

use super::pods::Pods;
use super::survey::Files;
use super::{GRACE, PERIOD};

/// The signal, in metrics, of a pod that has written more than it may.
const OVER_LIMIT: &str = "ephemeralpodfs.limit";

impl Pods {
    /// Checks one pod after the other, for ever. The others do not wait for one whose volume is
    /// large or hangs.
    pub async fn hold_to_limits(&self) {
        let (turn, mut ticks) = (Semaphore::new(1), tokio::time::interval(PERIOD));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut checks, mut under_way) = (FuturesUnordered::new(), HashSet::new());
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    for pod in self.active() {
                        if !spec::is_critical(&pod) && under_way.insert(spec::uid(&pod).to_owned()) {
                            checks.push(throttled(&turn, self.check(pod)));
                        }
                    }
                }
                Some(pod) = checks.next() => drop(under_way.remove(spec::uid(&pod))),
            }
        }
    }

    async fn check(&self, pod: Arc<Pod>) -> Arc<Pod> {
        match self.broken_limit(&pod).await {
            Ok(Some(message)) => self.evict(&pod, OVER_LIMIT, message, GRACE).await,
            Ok(None) => {}
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(nodeagent_host::untrusted::is_too_deep) =>
            {
                let message =
                    format!("Usage of local ephemeral storage cannot be measured: {error}. ");
                self.evict(&pod, OVER_LIMIT, message, GRACE).await;
            }
            Err(error) => {
                tracing::warn!(pod = spec::long_name(&pod), %error, "cannot measure what a pod wrote")
            }
        }
        pod
    }

    /// Which limit the pod has broken, in upstream's words. Only what has a limit is measured.
    async fn broken_limit(&self, pod: &Arc<Pod>) -> Result<Option<String>, BoxError> {
        let directory = state_file::directory(&self.context.node.root_dir, spec::uid(pod));
        for volume in spec::spec(pod).volumes.iter().flatten() {
            let limit = volume
                .empty_dir
                .as_ref()
                .and_then(|source| source.size_limit.as_ref());
            let Some((limit, path)) = limit.zip(volumes::path(&directory, volume)) else {
                continue;
            };
            if exceeds(Space::measure(path).await?.bytes, quantity_value(limit)) {
                return Ok(Some(format!(
                    "Usage of EmptyDir volume {:?} exceeds the limit {:?}. ",
                    volume.name, limit.0
                )));
            }
        }
        let (mut together, mut alone) = (0_i64, 0);
        for (container, role) in spec::all_containers(pod) {
            match (limit(container).map_or(0, quantity_value), role) {
                (bytes, Role::Init) => alone = bytes.max(alone),
                (bytes, _) => together = together.saturating_add(bytes),
            }
        }
        let total = together.max(alone);
        if total == 0 {
            return Ok(None);
        }
        let Some(measured) = self
            .measure(pod.clone(), Resource::Disk, Files::ALL)
            .await?
        else {
            return Ok(None);
        };
        if exceeds(measured.usage, total) {
            let total = quantity::Quantity::units(total, Format::BinarySi);
            return Ok(Some(format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {total}. "
            )));
        }
        Ok(measured.containers.iter().find_map(|(name, usage)| {
            let limit = limit(spec::find_container(pod, name)?.0)
                .filter(|limit| exceeds(*usage, quantity_value(limit)))?;
            Some(format!(
                "Container {name} exceeded its local ephemeral storage limit {:?}. ",
                limit.0
            ))
        }))
    }
}

fn limit(container: &Container) -> Option<&Quantity> {
    container
        .resources
        .as_ref()?
        .limits
        .as_ref()?
        .get(Resource::Disk.name())
}

/// A limit of nothing is none.
fn exceeds(usage: u64, limit: i64) -> bool {
    u64::try_from(limit).is_ok_and(|limit| limit > 0 && usage > limit)
}
