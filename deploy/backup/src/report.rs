//! How the automatic backups are doing. The supervisors write that into Leases, from which every
//! API server makes its metrics and `keelson why`. `keelson status` reads the schedules themselves,
//! and a file for this server's local backups.
//!
//! A Lease is no change that would call for another backup.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{Client, DeleteOptions, ListOptions, annotation};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::supervisor;
use keelson_machine::requests::unless_gone;
use keelson_machine::{api, files};
use keelson_objects::keys::{BACKUP_KIND, BACKUP_PROBLEM};
use keelson_terminal::{Result, in_time};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::local;
use crate::schedule::Schedule;
use crate::schedule::record::{self, View};

const NAMESPACE: &str = "kube-system";
const KEYS: &str = "keelson.dev/encryption-keys";
const TIMEOUT: Duration = Duration::from_secs(5);
const LOCAL: &str = "local";
const SCHEDULED: &str = "scheduled";
const PUBLISH: &str = "publish the state of the backups";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub server: String,
    pub last_good: Option<Timestamp>,
    /// Goes on from "the backups", as in "are failing: ...".
    pub problem: Option<String>,
    /// The encryption keys that the local backups have.
    pub encryption_keys: BTreeSet<String>,
}

impl Report {
    /// Returns `None` if local backups are off. If their settings cannot be read, they count as on.
    pub fn of_local(layout: &Layout, server: &str) -> Option<Report> {
        local::Settings::load(layout)
            .map_or(true, |settings| settings.enabled)
            .then(|| {
                let own = local::current(layout);
                let encryption_keys = own.iter().flat_map(local::Local::encryption_keys).collect();
                Report {
                    server: server.to_owned(),
                    last_good: own.last().map(|it| it.time),
                    problem: None,
                    encryption_keys,
                }
            })
    }

    fn of_schedule(schedule: &Schedule) -> Report {
        let (server, last_good) = (schedule.state.server.clone(), schedule.state.last_good);
        Report {
            server,
            last_good,
            problem: schedule.problem(),
            encryption_keys: BTreeSet::new(),
        }
    }

    fn line(&self, kind: &str) -> Option<String> {
        let last = self
            .last_good
            .map_or("there is no good one".to_owned(), |time| {
                format!("the last good one was taken {}", local::age(time))
            });
        Some(format!("{kind} backups {}; {last}", self.problem.as_ref()?))
    }
}

/// Returns the name and the report of each schedule.
pub fn of_schedules(schedules: &[Schedule]) -> Vec<(String, Report)> {
    schedules
        .iter()
        .map(|schedule| (schedule.name.clone(), Report::of_schedule(schedule)))
        .collect()
}

fn local_file(layout: &Layout) -> PathBuf {
    layout.runtime().join("local-backups.json")
}

/// Returns the problems for `keelson status`. Those of the schedules are the same on every server.
pub async fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    if !cluster.is_server() {
        return Vec::new();
    }
    let read = tokio::time::timeout(TIMEOUT, View::peek(layout)).await;
    let schedules = read.unwrap_or_else(|_| View::cached(layout).record.schedules);
    if cluster.is_trial {
        return schedules
            .iter()
            .map(|it| format!("a trial restore takes no scheduled backups to {}", it.shelf))
            .collect();
    }
    problems_with(layout, &schedules)
}

pub fn problems_with(layout: &Layout, schedules: &[Schedule]) -> Vec<String> {
    // A command may have mended the local backups a moment ago.
    let is_current = |saved: &Report| {
        supervisor::is_running(layout)
            && Report::of_local(layout, "").is_some_and(|now| now.last_good == saved.last_good)
    };
    let own = files::json::<Report>(&local_file(layout))
        .filter(|saved| saved.problem.is_some() && is_current(saved));
    let mut problems = Vec::from_iter(own.and_then(|report| report.line(LOCAL)));
    problems.extend(
        schedules
            .iter()
            .filter_map(|schedule| Report::of_schedule(schedule).line(SCHEDULED)),
    );
    problems.extend(
        record::read_own_file(layout)
            .err()
            .map(|error| error.to_string()),
    );
    problems
}

/// `None` says that local backups are off.
pub fn save_local(layout: &Layout, report: Option<&Report>) -> Result<()> {
    let Some(report) = report else {
        return files::remove(&local_file(layout));
    };
    files::write_volatile(
        &local_file(layout),
        json!(report).to_string().as_bytes(),
        0o600,
    )
}

fn lease_name(kind: &str, name: &str) -> String {
    format!("keelson-{kind}-backups-{name}")
}

/// Writes or deletes the Lease of this server's local backups, which goes with its Node.
pub async fn publish_local(layout: &Layout, server: &str, report: Option<&Report>) -> Result<()> {
    let client = api::client(layout)?;
    let (leases, name) = (
        client.namespaced::<Lease>(NAMESPACE),
        lease_name(LOCAL, server),
    );
    let published = async {
        match report {
            Some(report) => {
                let uid = client.all::<Node>().get(server).await?.metadata.uid;
                let owners =
                    json!([{ "apiVersion": "v1", "kind": "Node", "name": server, "uid": uid }]);
                write_lease(&client, LOCAL, &name, report, owners).await
            }
            None if leases.find(&name).await?.is_some() => {
                unless_gone(leases.delete(&name, &DeleteOptions::default())).await
            }
            None => Ok(()),
        }
    };
    in_time(PUBLISH, TIMEOUT, published).await
}

/// Gives each schedule a Lease, which outlives its server, and deletes the Leases of those that are
/// turned off.
pub async fn publish_scheduled(layout: &Layout, reports: &[(String, Report)]) -> Result<()> {
    let client = api::client(layout)?;
    let leases = client.namespaced::<Lease>(NAMESPACE);
    let published = async {
        let names = Vec::from_iter(reports.iter().map(|(name, _)| lease_name(SCHEDULED, name)));
        for (name, (_, report)) in names.iter().zip(reports) {
            write_lease(&client, SCHEDULED, name, report, Value::Null).await?;
        }
        for Lease { metadata, .. } in leases
            .list(&ListOptions::labels(format!("{BACKUP_KIND}={SCHEDULED}")))
            .await?
            .items
        {
            // A Lease with an owner is of a server that has not been upgraded yet.
            if let Some(name) = metadata
                .name
                .filter(|name| !names.contains(name) && metadata.owner_references.is_none())
            {
                unless_gone(leases.delete(&name, &DeleteOptions::default())).await?;
            }
        }
        Ok::<_, keelson_client::Error>(())
    };
    in_time(PUBLISH, TIMEOUT, published).await
}

/// Writes nothing if the Lease is right already.
async fn write_lease(
    client: &Client,
    kind: &str,
    name: &str,
    report: &Report,
    owners: Value,
) -> Result<(), keelson_client::Error> {
    let leases = client.namespaced::<Lease>(NAMESPACE);
    let keys = Vec::from_iter(report.encryption_keys.iter().map(|key| digest(key))).join(",");
    let annotations =
        json!({ BACKUP_PROBLEM: report.problem.as_deref().unwrap_or_default(), KEYS: keys });
    let metadata = json!({ "name": name, "labels": { BACKUP_KIND: kind }, "annotations": annotations, "ownerReferences": owners });
    let renewed = report.last_good.map(|time| format!("{time:.6}"));
    let spec = json!({ "holderIdentity": report.server, "renewTime": renewed });
    let mut wanted: Lease = serde_json::from_value(json!({ "metadata": metadata, "spec": spec }))
        .expect("it is a Lease");
    let Some(found) = leases.find(name).await? else {
        return leases.create(&wanted).await.map(drop);
    };
    let says = |lease: &Lease| {
        (
            lease.spec.clone(),
            lease.metadata.annotations.clone(),
            lease.metadata.owner_references.clone(),
        )
    };
    if says(&found) == says(&wanted) {
        return Ok(());
    }
    wanted.metadata.resource_version = found.metadata.resource_version;
    leases.update(name, &wanted).await.map(drop)
}

/// Not its name, by which people search the store's files for what a rotation has left.
fn digest(key: &str) -> String {
    hex::encode(&Sha256::digest(key)[..8])
}

/// The servers whose local backups have another encryption key than this one, or plain Secrets.
pub async fn servers_with_other_keys(layout: &Layout, key: &str) -> Result<Vec<String>> {
    let options = ListOptions::labels(format!("{BACKUP_KIND}={LOCAL}"));
    let leases = api::client(layout)?.namespaced::<Lease>(NAMESPACE);
    let leases = in_time("list the servers' backups", TIMEOUT, leases.list(&options))
        .await?
        .items;
    let has_others = |lease: &Lease| {
        let keys = annotation(&lease.metadata, KEYS);
        keys.is_some_and(|keys| !keys.is_empty() && keys != digest(key))
    };
    Ok(leases
        .into_iter()
        .filter(has_others)
        .filter_map(|lease| lease.spec?.holder_identity)
        .collect())
}
