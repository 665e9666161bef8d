//! What mutating and validating webhooks have in common: how they are configured, asked and
//! understood.

mod call;
mod hook;
mod review;

use std::sync::Arc;

use apiserver_cache::Derived;
use apiserver_cluster::Cluster;
pub use call::{Failure, call};
pub use hook::Hook;
pub use review::Verdict;

const GROUP: &str = "admissionregistration.k8s.io";

/// The webhooks of all configurations of one kind, in the order in which they are called.
#[derive(Default)]
pub struct Hooks(Derived<Vec<Hook>>);

impl Hooks {
    pub fn are_none(cluster: &Cluster, resource: &str) -> bool {
        cluster
            .snapshot(GROUP, resource)
            .is_none_or(|configurations| configurations.is_empty())
    }

    pub fn of(&self, cluster: &Cluster, resource: &str) -> Arc<Vec<Hook>> {
        let Some(configurations) = cluster.snapshot(GROUP, resource) else {
            return Arc::default();
        };
        self.0.of(&configurations, |configurations| {
            let readable = configurations.iter().filter_map(|entry| {
                let told = |error: &_| tracing::error!(%error, "a webhook configuration counts for nothing");
                entry.value().inspect_err(told).ok()
            });
            readable.flat_map(|configuration| Hook::of_configuration(&configuration)).collect()
        })
    }
}
