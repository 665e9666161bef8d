//! What goes on beside requests: APIServices for this server's own versions, and a probe of the
//! other servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::certificates::bundle;
use apiserver_cluster::request::Request;
use apiserver_registry::Extension;
use apiserver_validation::fields::{Fields, FieldsMut};
use futures::StreamExt;
use futures::future::select_all;
use futures::stream::FuturesUnordered;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use keelson_process::metrics::Counters;
use serde_json::{Value, json};
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use super::facts::{Verdict, known};
use super::remote::{Remote, Remotes};
use super::{GROUP, RESOURCE, available, describe, local, trust};

/// Upstream's interval: a server may stop responding without a change in the cluster.
const ASK_EVERY: Duration = Duration::from_secs(30);
/// One that does not respond is mostly about to.
const ASK_AGAIN: Duration = Duration::from_secs(2);
/// Between two polls of what has changed.
const PAUSE: Duration = Duration::from_millis(200);
/// Servers that are asked at once.
const AT_ONCE: usize = 16;

static OUTAGES: Counters = Counters::new(
    "aggregator_unavailable_apiservice_total",
    "How often an APIService became unavailable",
    &["name", "reason"],
);

/// Runs until the future is dropped.
#[keelson_process::boxed]
pub async fn keep(cluster: &Cluster) {
    tokio::join!(keep_others(cluster), keep_own(cluster));
}

fn changes_of(cluster: &Cluster, resources: &[(&str, &str)]) -> Vec<Receiver<u64>> {
    let kinds = resources
        .iter()
        .filter_map(|(group, resource)| cluster.registry().served_resource(group, resource));
    kinds.map(|kind| cluster.cache().changes(&kind)).collect()
}

async fn next_change(changes: &mut [Receiver<u64>], at_most: Duration) {
    tokio::time::sleep(PAUSE).await;
    let _ = tokio::time::timeout(
        at_most,
        select_all(
            changes
                .iter_mut()
                .map(|changes| Box::pin(changes.changed())),
        ),
    )
    .await;
}

async fn keep_own(cluster: &Cluster) {
    let mut changes = changes_of(cluster, &[(GROUP, RESOURCE)]);
    changes.push(cluster.registry().changes());
    loop {
        if let Err(error) = local::list(cluster).await {
            tracing::warn!(%error, "the versions of this API server are not listed yet");
        }
        let other_authorities = bundle::changed(cluster, bundle::own);
        if let Err(error) = trust::publish(cluster).await {
            tracing::warn!(%error, "extension API servers cannot learn yet whom to believe");
        }
        tokio::select! {
            () = next_change(&mut changes, ASK_EVERY) => {}
            () = other_authorities => {}
        }
    }
}

/// Another server, between two probes.
struct Other {
    extension: Arc<Extension>,
    /// Its APIService at the last probe, and what the cluster's data said then.
    seen: Option<(Arc<Remote>, Option<Verdict>)>,
    /// None: it is being probed.
    next: Option<Instant>,
}

/// A server that keeps its probe waiting holds up no other's.
async fn keep_others(cluster: &Cluster) {
    let mut changes = changes_of(
        cluster,
        &[
            (GROUP, RESOURCE),
            ("", "services"),
            ("discovery.k8s.io", "endpointslices"),
        ],
    );
    let registered = Remotes::default();
    let mut others: BTreeMap<String, Other> = BTreeMap::new();
    let mut probes = FuturesUnordered::new();
    loop {
        let mut last = std::mem::take(&mut others);
        for remote in registered.all(cluster) {
            let now = Instant::now();
            let new = || Other {
                extension: Arc::new(describe::silent(&remote)),
                seen: None,
                next: Some(now),
            };
            let mut other = last.remove(&remote.name).unwrap_or_else(new);
            let seen = Some((remote.clone(), known(cluster, &remote)));
            if probes.len() < AT_ONCE
                && other
                    .next
                    .is_some_and(|next| next <= now || other.seen != seen)
            {
                (other.seen, other.next) = (seen, None);
                probes.push(probe(cluster, remote.clone()));
            }
            others.insert(remote.name.clone(), other);
        }
        publish(cluster, &others);
        // Without other servers, Services are of no interest.
        let (watched, at_most) = if others.is_empty() {
            (1, ASK_EVERY)
        } else {
            (changes.len(), ASK_AGAIN)
        };
        let (name, verdict, extension) = tokio::select! {
            Some(found) = probes.next() => found,
            () = next_change(&mut changes[..watched], at_most) => continue,
        };
        let Some(other) = others.get_mut(&name) else {
            continue;
        };
        other.next = Some(
            Instant::now()
                + if extension.is_current {
                    ASK_EVERY
                } else {
                    ASK_AGAIN
                },
        );
        other.extension = Arc::new(extension);
        // First, so that who has waited for the condition finds the kinds.
        publish(cluster, &others);
        if let Err(error) = tell(cluster, &name, &verdict).await {
            tracing::warn!(%error, name, "cannot update the Available condition of an APIService");
        }
    }
}

fn publish(cluster: &Cluster, others: &BTreeMap<String, Other>) {
    cluster.registry().extend(
        others
            .values()
            .map(|other| other.extension.clone())
            .collect(),
    );
}

async fn probe(cluster: &Cluster, remote: Arc<Remote>) -> (String, Verdict, Extension) {
    // API servers that see it differently overwrite each other's conditions, but not at full speed.
    tokio::time::sleep(PAUSE).await;
    let verdict = available::verdict(cluster, &remote).await;
    if remote.is_available && verdict != Verdict::passed() {
        OUTAGES.inc(&[&remote.name, verdict.reason]);
    }
    let mut extension = describe::silent(&remote);
    if verdict == Verdict::passed() {
        match describe::describe(cluster, &remote).await {
            Ok(described) => extension = described,
            Err(error) => {
                tracing::warn!(%error, name = remote.name, "an extension API server does not say what it serves")
            }
        }
    }
    (remote.name.clone(), verdict, extension)
}

/// Puts the verdict into the object's status, if it says something new.
async fn tell(cluster: &Cluster, name: &str, verdict: &Verdict) -> Result<(), StatusError> {
    let Some(kind) = cluster.registry().served_resource(GROUP, RESOURCE) else {
        return Ok(());
    };
    let request = Request::for_status(&kind, name);
    let now = time::now_seconds();
    let change = |object: &mut Value| {
        let conditions = object.sub("status").items("conditions");
        let (mut own, others): (Vec<Value>, Vec<Value>) = conditions
            .iter()
            .cloned()
            .partition(|condition| condition.text("type") == "Available");
        let before = own.pop().unwrap_or_default();
        let since = if before.text("status") == verdict.status {
            before.text("lastTransitionTime")
        } else {
            &now
        };
        let condition = json!({
            "type": "Available",
            "status": verdict.status,
            "lastTransitionTime": since,
            "reason": verdict.reason,
            "message": verdict.message,
        });
        if condition != before {
            object
                .object("status")
                .put("conditions", [others, vec![condition]].concat());
        }
        Ok(())
    };
    match cluster.modify(&request, &kind, "", name, change).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
