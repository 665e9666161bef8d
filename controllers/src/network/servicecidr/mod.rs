//! Makes further ServiceCIDRs Ready, and keeps each until no Service depends on it (KEP-1880).
//!
//! The ServiceCIDR `kubernetes` is left alone. It only shows the API server's flag, and is created
//! again when somebody deletes it.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, ObjectKey, Patch};
use serde_json::json;

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use plan::Readiness;

pub const ENTRY: Entry = Entry {
    name: "service-cidr-controller",
    prepare: |options| {
        entry::with(
            options.nodes.ranges().map(|(range, _)| range).collect(),
            start,
        )
    },
};

const DEFAULT: &str = "kubernetes";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// An API server may still allocate from a range for a moment after its deletion. The value is
/// upstream's.
const GRACE_SECONDS: i64 = 10;
/// A range that is not Ready is checked by the clock, so that changes of Services and nodes cost
/// other clusters nothing.
const RECHECK: Duration = Duration::from_secs(3);

async fn start(context: Arc<Context>, pod_ranges: Vec<IpNet>) {
    let (queue, ranges) = (
        context.queue(),
        context.own_informer(InformerOptions::default()),
    );
    let (services, nodes) = (context.informer(), context.informer());
    let controller = Controller {
        client: context.client.clone(),
        ranges: ranges.clone(),
        services,
        nodes,
        pod_ranges,
    };
    tokio::join!(
        ranges.synced(),
        controller.services.synced(),
        controller.nodes.synced()
    );
    context.start_workers(ENTRY.name, 1, &queue, Arc::new(controller));
    context.spawn_vital(ENTRY.name, follow::objects(ranges, queue));
}

struct Controller {
    client: Client,
    ranges: Informer<ServiceCIDR>,
    services: Informer<Service>,
    nodes: Informer<Node>,
    pod_ranges: Vec<IpNet>,
}

impl Reconciler for Controller {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(range) = self.ranges.get_key(key).filter(|_| *key.name != *DEFAULT) else {
            return Ok(None);
        };
        let is_protected = range
            .metadata
            .finalizers
            .iter()
            .flatten()
            .any(|name| name == FINALIZER);
        let readiness = match &range.metadata.deletion_timestamp {
            None if !is_protected => return self.set_finalizer(key, &range, true).await,
            // A node that later reports an address within the range must not be able to take the
            // range away.
            None if plan::is_ready(&range) => return Ok(None),
            None => plan::check(
                &range,
                &self.pod_ranges,
                self.nodes.store().values().map(Arc::as_ref),
            ),
            Some(_) if !is_protected => return Ok(None),
            Some(_) if self.is_needed(&range) => Readiness::Terminating,
            Some(at) if jiff::Timestamp::now().as_second() - at.0.as_second() < GRACE_SECONDS => {
                return Ok(Some(RECHECK));
            }
            Some(_) => return self.set_finalizer(key, &range, false).await,
        };
        if let Some(condition) = plan::changed_condition(&range, &readiness) {
            let version = &range.metadata.resource_version;
            let patch = json!({ "metadata": { "resourceVersion": version }, "status": { "conditions": [condition] } });
            self.client
                .all::<ServiceCIDR>()
                .patch_status(&key.name, &Patch::Strategic(patch))
                .await?;
        }
        Ok((readiness != Readiness::Ready).then_some(RECHECK))
    }
}

impl Controller {
    fn is_needed(&self, range: &ServiceCIDR) -> bool {
        let (all, services) = (self.ranges.store(), self.services.store());
        let addresses = services
            .values()
            .filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref())
            .flatten();
        plan::is_needed(
            range,
            all.values().map(Arc::as_ref),
            addresses.filter_map(|text| text.parse().ok()),
        )
    }

    /// The change queues the range again.
    async fn set_finalizer(
        &self,
        key: &ObjectKey,
        range: &ServiceCIDR,
        wanted: bool,
    ) -> Result<Option<Duration>, Error> {
        let others = range
            .metadata
            .finalizers
            .iter()
            .flatten()
            .map(String::as_str)
            .filter(|name| *name != FINALIZER);
        let finalizers = Vec::from_iter(others.chain(wanted.then_some(FINALIZER)));
        let patch = json!({ "metadata": { "resourceVersion": range.metadata.resource_version, "finalizers": finalizers } });
        self.client
            .all::<ServiceCIDR>()
            .patch(&key.name, &Patch::Merge(patch))
            .await?;
        Ok(None)
    }
}
