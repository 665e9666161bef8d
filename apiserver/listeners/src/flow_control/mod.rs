//! API Priority and Fairness (KEP-1040): FlowSchemas sort requests into priority levels, each level
//! has its own seats, and the flows within a level take turns.
//!
//! `matching`, `queues` and `shares` decide without I/O. `level` makes requests wait, `pacing`
//! shares a thread's CPU time, and `objects` keeps the API objects. `tenants` bounds what outlasts
//! a request's seats.

mod configuration;
mod level;
mod matching;
mod metrics;
mod objects;
mod pacing;
mod queues;
mod shares;
mod tenants;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::Cluster;
use apiserver_registry::Kind;
use apiserver_registry::defaults::flow_control as defaults;
use apiserver_registry::user::User;
use arc_swap::ArcSwap;
use configuration::Configuration;
pub(crate) use configuration::Schema;
use keelson_objects::status::StatusError;
pub(crate) use level::Seats;
use matching::Method;
use metrics::Metrics;
pub(crate) use pacing::paced;
use prometheus_client::registry::Registry;
use queues::Demand;
pub(crate) use tenants::{Held, Tenants};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// How often levels borrow anew, as upstream.
const BORROWING_PERIOD: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct FlowControl {
    cluster: Cluster,
    schemas: Arc<Kind>,
    levels: Arc<Kind>,
    seats: u32,
    configuration: ArcSwap<Configuration>,
    /// Its key is secret, so that nobody can choose a name that shares another tenant's queues.
    hasher: RandomState,
    metrics: Arc<Metrics>,
}

impl FlowControl {
    /// `seats` are those of the whole server. None: the two kinds are not served.
    pub fn new(cluster: Cluster, seats: u32, registry: &mut Registry) -> Option<FlowControl> {
        let flow_control = FlowControl {
            schemas: cluster.registry().served_resource(GROUP, "flowschemas")?,
            levels: cluster
                .registry()
                .served_resource(GROUP, "prioritylevelconfigurations")?,
            cluster,
            seats,
            configuration: ArcSwap::default(),
            hasher: RandomState::new(),
            metrics: Metrics::new(registry),
        };
        flow_control.reconfigure();
        Some(flow_control)
    }

    pub fn classify(&self, user: &User, info: &RequestInfo<'_>) -> Option<Arc<Schema>> {
        self.configuration.load().classify(user, info).cloned()
    }

    /// Waits for seats, at most for `wait_limit`.
    pub async fn enter(
        &self,
        schema: &Schema,
        (user, info): (&User, &RequestInfo<'_>),
        seats: impl FnOnce() -> u32,
        wait_limit: Duration,
    ) -> Result<Seats, StatusError> {
        let Some(level) = &schema.level else {
            return Ok(Seats::exempt(&schema.series));
        };
        let (flow, tenant) = match schema.spec.distinguisher_method {
            Some(Method::ByUser) => (user.name.as_str(), tenants::tenant_of(user)),
            Some(Method::ByNamespace) => (info.namespace, info.namespace),
            None => ("", ""),
        };
        let hash = |distinguisher: &str| self.hasher.hash_one((&schema.name, distinguisher));
        let demand = Demand {
            flow: hash(flow),
            tenant: hash(tenant),
            seats: seats(),
        };
        let seats = level.enter(demand, &schema.series, wait_limit).await;
        seats.ok_or_else(|| {
            StatusError::too_many_requests("Too many requests, please try again later.", 1)
        })
    }

    /// Follows the API objects and keeps them, until the future is dropped. `tried` is called after
    /// each attempt to keep them: requests are served by the built-in defaults meanwhile, so a
    /// webhook that refuses the objects must not keep the server unready.
    pub async fn run(&self, tried: impl Fn()) {
        tokio::join!(
            keelson_process::supervised!("flow-control", self.follow_objects()),
            keelson_process::supervised!("flow-control-objects", self.keep_objects(&tried))
        );
    }

    async fn follow_objects(&self) {
        let cache = self.cluster.cache();
        let (mut schemas, mut levels) = (cache.changes(&self.schemas), cache.changes(&self.levels));
        let mut period = tokio::time::interval(BORROWING_PERIOD);
        period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.reconfigure();
        loop {
            tokio::select! {
                Ok(()) = schemas.changed() => self.reconfigure(),
                Ok(()) = levels.changed() => self.reconfigure(),
                _ = period.tick() => self.configuration.load().lend_idle_seats(&self.metrics),
            }
        }
    }

    async fn keep_objects(&self, tried: impl Fn()) {
        let cache = self.cluster.cache();
        let (mut schemas, mut levels) = (cache.changes(&self.schemas), cache.changes(&self.levels));
        loop {
            let kept = async {
                objects::ensure(&self.cluster, &self.levels, &defaults::LEVELS).await?;
                objects::ensure(&self.cluster, &self.schemas, &defaults::SCHEMAS).await?;
                objects::report_dangling(&self.cluster, &self.schemas, &self.levels).await
            };
            let kept = kept.await;
            tried();
            if let Err(error) = kept {
                tracing::warn!(%error, "the objects of API Priority and Fairness cannot be updated yet");
                tokio::time::sleep(RETRY_AFTER).await;
                continue;
            }
            tokio::select! {
                Ok(()) = schemas.changed() => {}
                Ok(()) = levels.changed() => {}
                else => return,
            }
        }
    }

    fn reconfigure(&self) {
        let cache = self.cluster.cache();
        let (schemas, levels) = (cache.snapshot(&self.schemas), cache.snapshot(&self.levels));
        let next =
            self.configuration
                .load()
                .followed_by(self.seats, &schemas, &levels, &self.metrics);
        self.configuration.store(Arc::new(next));
    }
}
