//! How a server's automatic backups are doing. The supervisor writes it into a file for `keelson status`, and into a Lease from
//! which every API server makes its metrics and `keelson why`.
//!
//! A Lease is no change that would call for another backup.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use keelson_cli::{Result, in_time};
use keelson_client::{DeleteOptions, ListOptions, annotation};
use keelson_objects::keys::{BACKUP_KIND, BACKUP_PROBLEM};
use keelson_supervisor::cluster::Layout;
use keelson_supervisor::processes::supervisor;
use keelson_supervisor::{api, files};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{local, schedule};

const NAMESPACE: &str = "kube-system";
const KEYS: &str = "keelson.dev/encryption-keys";
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Local,
    Scheduled,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Local => "local",
            Kind::Scheduled => "scheduled",
        }
    }

    pub fn last_good(self, layout: &Layout) -> Option<Timestamp> {
        match self {
            Kind::Local => local::current(layout).last().map(|newest| newest.time),
            Kind::Scheduled => schedule::last(layout),
        }
    }

    /// Also if its settings cannot be read.
    pub fn is_on(self, layout: &Layout) -> bool {
        match self {
            Kind::Local => local::Settings::load(layout).map_or(true, |settings| settings.enabled),
            Kind::Scheduled => layout.backup_schedule().exists(),
        }
    }

    fn file(self, layout: &Layout) -> PathBuf {
        layout.runtime().join(format!("{}-backups.json", self.name()))
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub last_good: Option<Timestamp>,
    /// Goes on from "the backups", as in "are failing: ...".
    pub problem: Option<String>,
    /// Those that the local backups have.
    pub encryption_keys: BTreeSet<String>,
}

/// For `keelson status`.
pub fn problems(layout: &Layout) -> Vec<String> {
    let problem = |kind: Kind| {
        let report: Report = serde_json::from_slice(&std::fs::read(kind.file(layout)).ok()?).ok()?;
        // A command may have mended it a moment ago.
        let is_current =
            || supervisor::is_running(layout) && kind.is_on(layout) && kind.last_good(layout) == report.last_good;
        let problem = report.problem.as_ref().filter(|_| is_current())?;
        let last = report.last_good.map_or("there is no good one".to_owned(), |time| {
            format!("the last good one was taken {}", local::age(time))
        });
        Some(format!("{} backups {problem}; {last}", kind.name()))
    };
    [Kind::Local, Kind::Scheduled].into_iter().filter_map(problem).collect()
}

/// None: backups of this kind are off.
pub fn save(layout: &Layout, kind: Kind, report: Option<&Report>) -> Result<()> {
    let Some(report) = report else { return files::remove(&kind.file(layout)) };
    files::write_volatile(&kind.file(layout), &serde_json::to_vec(report).expect("texts are always JSON"), 0o600)
}

/// Writes nothing if the Lease is right already. It goes with its Node.
pub async fn publish(layout: &Layout, node: &str, kind: Kind, report: Option<&Report>) -> Result<()> {
    let client = api::client(layout)?;
    let (leases, name) = (client.namespaced::<Lease>(NAMESPACE), format!("keelson-{}-backups-{node}", kind.name()));
    let published = async {
        let found = leases.find(&name).await?;
        let Some(report) = report else {
            return if found.is_some() { leases.delete(&name, &DeleteOptions::default()).await } else { Ok(()) };
        };
        let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": client.all::<Node>().get(node).await?.metadata.uid });
        let keys = Vec::from_iter(report.encryption_keys.iter().map(|key| digest(key))).join(",");
        let annotations = json!({ BACKUP_PROBLEM: report.problem.as_deref().unwrap_or_default(), KEYS: keys });
        let metadata = json!({ "name": name, "labels": { BACKUP_KIND: kind.name() }, "annotations": annotations, "ownerReferences": [owner] });
        let spec = json!({ "holderIdentity": node, "renewTime": report.last_good.map(|time| format!("{time:.6}")) });
        let mut wanted: Lease =
            serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).expect("it is a Lease");
        let Some(found) = found else { return leases.create(&wanted).await.map(drop) };
        let says = |lease: &Lease| {
            (lease.spec.clone(), lease.metadata.annotations.clone(), lease.metadata.owner_references.clone())
        };
        if says(&found) == says(&wanted) {
            return Ok(());
        }
        wanted.metadata.resource_version = found.metadata.resource_version;
        leases.update(&name, &wanted).await.map(drop)
    };
    in_time("publish the state of the backups", TIMEOUT, published).await
}

/// Not its name, by which people search the store's files for what a rotation has left.
fn digest(key: &str) -> String {
    hex::encode(&Sha256::digest(key)[..8])
}

/// The servers whose local backups have another encryption key than this one, or plain Secrets.
pub async fn servers_with_other_keys(layout: &Layout, key: &str) -> Result<Vec<String>> {
    let options = ListOptions::labels(format!("{BACKUP_KIND}={}", Kind::Local.name()));
    let leases = api::client(layout)?.namespaced::<Lease>(NAMESPACE);
    let leases = in_time("list the servers' backups", TIMEOUT, leases.list(&options)).await?.items;
    let has_others = |lease: &Lease| {
        let keys = annotation(&lease.metadata, KEYS);
        keys.is_some_and(|keys| !keys.is_empty() && keys != digest(key))
    };
    Ok(leases.into_iter().filter(has_others).filter_map(|lease| lease.spec?.holder_identity).collect())
}
