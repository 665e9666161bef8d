//! Credentials that are asked for by an object: certificates, and tokens in Secrets.
//!
//! Upstream's controller manager hands them out. Here the process that checks credentials also
//! makes them, so that no other needs the keys. Several servers may do so side by side: the first
//! write counts.

mod requests;
mod token_secrets;
mod write;

use std::time::{Duration, Instant};

use apiserver_cache::Entry;
use apiserver_cluster::request::Request;
use apiserver_cluster::{Cluster, certificates};
use apiserver_registry::Verb;
use futures::future::{BoxFuture, OptionFuture, join3, select_all};
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::options::Options;

/// Time passes and files change without a change of objects.
const POLL_EVERY: Duration = Duration::from_secs(60);
const AFTER_FAILURE: Duration = Duration::from_secs(5);
/// After a sync, so many times as long there is none, within these bounds.
const REST: (u32, Duration, Duration) = (9, Duration::from_millis(20), Duration::from_secs(2));

/// Does what one object needs. The request is about that object.
type Tend =
    for<'a> fn(&'a Cluster, &'a Options, Request, Value) -> BoxFuture<'a, Result<(), StatusError>>;

struct Duty {
    group: &'static str,
    /// The objects of the first are tended whenever an object of any has changed.
    resources: &'static [&'static str],
    /// Only those with this value in this selectable field.
    only: Option<(&'static str, &'static str)>,
    /// They hold a copy of the CA.
    has_authorities: bool,
    tend: Tend,
}

const REQUESTS: Duty = Duty {
    group: certificates::GROUP,
    resources: &[certificates::RESOURCE],
    only: None,
    has_authorities: false,
    tend: |cluster, options, about, object| {
        Box::pin(requests::tend(cluster, options, about, object))
    },
};
const POD_REQUESTS: Duty = Duty {
    resources: &["podcertificaterequests"],
    tend: |cluster, _, about, object| {
        Box::pin(requests::expire_pod_request(cluster, about, object))
    },
    ..REQUESTS
};
const SECRETS: Duty = Duty {
    group: "",
    resources: &["secrets", "serviceaccounts"],
    only: Some(("type", "kubernetes.io/service-account-token")),
    has_authorities: true,
    tend: |cluster, _, about, object| Box::pin(token_secrets::tend(cluster, about, object)),
};

/// Runs until the future is dropped.
pub async fn keep(cluster: &Cluster, options: &Options) {
    join3(
        REQUESTS.keep(cluster, options),
        POD_REQUESTS.keep(cluster, options),
        SECRETS.keep(cluster, options),
    )
    .await;
}

impl Duty {
    async fn keep(&self, cluster: &Cluster, options: &Options) {
        let find = |resource: &&str| {
            cluster
                .registry()
                .served_resource(self.group, resource)
                .expect("a built-in kind")
        };
        let kind = find(&self.resources[0]);
        let mut changes: Vec<_> = self
            .resources
            .iter()
            .map(|resource| cluster.cache().changes(&find(resource)))
            .collect();
        let is_meant = |entry: &Entry| {
            self.only
                .is_none_or(|(field, value)| entry.field(&kind, field) == Some(value))
        };
        loop {
            changes
                .iter_mut()
                .for_each(|changes| changes.mark_unchanged());
            let (since, mut pause) = (Instant::now(), POLL_EVERY);
            let meant: Vec<_> = cluster
                .cache()
                .snapshot(&kind)
                .iter()
                .filter(|entry| is_meant(entry))
                .cloned()
                .collect();
            // Reading the authorities is costly, and most rounds have no object that names them.
            let other_authorities = (self.has_authorities && !meant.is_empty())
                .then(|| certificates::bundle::changed(cluster, certificates::bundle::agreed));
            for entry in meant {
                let about = Request::own(Verb::Update, &kind, entry.namespace(), entry.name());
                let tended = async { (self.tend)(cluster, options, about, entry.value()?).await };
                // What was changed or deleted meanwhile is synced again anyway.
                if let Some(error) = tended
                    .await
                    .err()
                    .filter(|error| !error.is_conflict() && !error.is_not_found())
                {
                    tracing::warn!(%error, resource = self.resources[0], key = entry.key(), "a credential is not kept");
                    pause = AFTER_FAILURE;
                }
                tokio::task::coop::consume_budget().await;
            }
            tokio::time::sleep((since.elapsed() * REST.0).clamp(REST.1, REST.2)).await;
            let changed = select_all(
                changes
                    .iter_mut()
                    .map(|changes| Box::pin(changes.changed())),
            );
            tokio::select! {
                _ = tokio::time::timeout(pause, changed) => {}
                Some(()) = OptionFuture::from(other_authorities) => {}
            }
        }
    }
}
