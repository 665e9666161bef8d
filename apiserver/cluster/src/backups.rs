//! How the servers' automatic backups are doing, as each supervisor says in a Lease.

use apiserver_cache::Entry;
use apiserver_validation::fields::Fields;
use keelson_objects::{keys, meta};
use serde_json::Value;

pub const LEASES: (&str, &str) = ("coordination.k8s.io", "leases");
pub const NAMESPACE: &str = "kube-system";

pub struct Backups {
    pub node: String,
    /// "local" or "scheduled".
    pub kind: String,
    pub last_good: Option<jiff::Timestamp>,
    /// Goes on from "the backups", as in "are failing: ...".
    pub problem: Option<String>,
}

impl Backups {
    /// None for any other Lease.
    pub fn of(lease: &Entry) -> Option<Backups> {
        let lease: Value = lease
            .name()
            .starts_with("keelson-")
            .then(|| lease.value().ok())??;
        let problem =
            meta::annotation(&lease, keys::BACKUP_PROBLEM).filter(|problem| !problem.is_empty());
        Some(Backups {
            node: lease.sub("spec").text("holderIdentity").to_owned(),
            kind: lease
                .at(&["metadata", "labels", keys::BACKUP_KIND])
                .as_str()?
                .to_owned(),
            last_good: lease.sub("spec").text("renewTime").parse().ok(),
            problem: problem.map(str::to_owned),
        })
    }
}
