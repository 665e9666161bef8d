//! Counts what the objects of a namespace use, and writes it down in its quotas.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_cache::{Entry, Snapshot, encode};
use apiserver_cluster::Cluster;
use apiserver_registry::{Kind, Kinds};
use apiserver_storage::{Outcome, Write};
use apiserver_validation::amounts;
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::Fields;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use jiff::Timestamp;
use keelson_objects::status::StatusError;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::aggregated::Counts;
use super::{RESOURCE, devices, scopes, usage};

/// Changes that come so close together are counted together.
const SETTLE: Duration = Duration::from_millis(50);
/// After a count that took long, so many times as long nothing is counted.
const REST: u32 = 9;
const BEFORE_NEXT_WATCH: Duration = Duration::from_secs(1);
/// Upstream's interval: the time of pods that should have ended passes without a change.
const POLL_EVERY: Duration = Duration::from_secs(5 * 60);

/// Namespaces in which something has changed that their quotas may count.
#[derive(Default)]
struct Changed {
    namespaces: Mutex<BTreeSet<String>>,
    any: Notify,
}

impl Changed {
    fn add(&self, namespace: &str) {
        self.namespaces.lock().insert(namespace.to_owned());
        self.any.notify_one();
    }

    fn add_all(&self, cluster: &Cluster) {
        let quotas = cluster.snapshot("", RESOURCE);
        quotas
            .iter()
            .flat_map(|quotas| quotas.iter())
            .for_each(|quota| self.add(quota.namespace()));
    }
}

/// Counts whenever something changes, until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    let changed = Changed::default();
    let elsewhere = Counts::default();
    let mut served = cluster.registry().changes();
    let mut followed = HashSet::new();
    let mut followers: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
    followers.push(Box::pin(
        elsewhere.keep(cluster, |namespace| changed.add(namespace)),
    ));
    if let Some(quotas) = cluster.registry().served_resource("", RESOURCE) {
        followers.push(Box::pin(follow(
            cluster,
            quotas,
            &changed,
            is_news_of_quota,
        )));
    }
    loop {
        tokio::select! {
            () = changed.any.notified() => {}
            // They run only while they are asked.
            Some(()) = followers.next() => {}
            // A quota may be older than the kind that it counts.
            Ok(()) = served.changed() => changed.add_all(cluster),
            () = tokio::time::sleep(POLL_EVERY) => changed.add_all(cluster),
        }
        tokio::time::sleep(SETTLE).await;
        let namespaces = std::mem::take(&mut *changed.namespaces.lock());
        for namespace in namespaces {
            let kinds = counted_kinds(cluster, &namespace);
            for kind in kinds.iter().filter(|kind| followed.insert(kind.index)) {
                followers.push(Box::pin(follow(cluster, kind.clone(), &changed, |_, _| {
                    true
                })));
            }
            let since = Instant::now();
            match count(cluster, &namespace, kinds, elsewhere.of(&namespace)).await {
                Ok(true) => {}
                Ok(false) => changed.add(&namespace),
                Err(error) => {
                    tracing::warn!(namespace, %error, "the quotas of a namespace could not be counted");
                    changed.add(&namespace);
                }
            }
            tokio::time::sleep(since.elapsed() * REST).await;
        }
    }
}

/// Notes the namespaces with quotas in which objects of the kind change, for as long as the kind is
/// served.
async fn follow(
    cluster: &Cluster,
    kind: Arc<Kind>,
    changed: &Changed,
    is_news: fn(Option<&Entry>, Option<&Entry>) -> bool,
) {
    let is_gone = async {
        let is_served = |kinds: &Kinds| kinds.iter().any(|served| served.index == kind.index);
        let mut kinds = cluster.registry().changes();
        while is_served(&cluster.registry().present()) && kinds.changed().await.is_ok() {}
    };
    tokio::select! {
        () = is_gone => {}
        () = follow_changes(cluster, &kind, changed, is_news) => {}
    }
}

async fn follow_changes(
    cluster: &Cluster,
    kind: &Kind,
    changed: &Changed,
    is_news: fn(Option<&Entry>, Option<&Entry>) -> bool,
) {
    loop {
        let mut changes = cluster.cache().follow(kind);
        // What happened before is not told.
        changed.add_all(cluster);
        while let Some(events) = match &mut changes {
            Some(changes) => changes.next().await,
            None => None,
        } {
            for event in events {
                let (before, after) = (event.previous.as_deref(), event.current.as_deref());
                let Some(namespace) = after.or(before).map(Entry::namespace) else {
                    continue;
                };
                let quotas = cluster.snapshot("", RESOURCE);
                if quotas.is_some_and(|quotas| quotas.in_namespace(namespace).next().is_some())
                    && is_news(before, after)
                {
                    changed.add(namespace);
                }
            }
        }
        tokio::time::sleep(BEFORE_NEXT_WATCH).await;
    }
}

/// Whoever pays changes what is used, and that is no reason to count. A status that does not fit
/// the spec is.
fn is_news_of_quota(before: Option<&Entry>, after: Option<&Entry>) -> bool {
    let read = |quota: Option<&Entry>| {
        quota
            .and_then(|quota| quota.value().ok())
            .unwrap_or_default()
    };
    let (before, after) = (read(before), read(after));
    before.sub("spec") != after.sub("spec") || !is_counted(&after)
}

fn is_counted(quota: &Value) -> bool {
    let (hard, status) = (
        amounts::read(quota.at(&["spec", "hard"])),
        quota.sub("status"),
    );
    hard == amounts::read(status.sub("hard"))
        && hard.keys().eq(amounts::read(status.sub("used")).keys())
}

/// The kinds that the quotas of a namespace are about.
fn counted_kinds(cluster: &Cluster, namespace: &str) -> Vec<Arc<Kind>> {
    let quotas = cluster.snapshot("", RESOURCE);
    let quotas = quotas
        .iter()
        .flat_map(|quotas| quotas.in_namespace(namespace))
        .filter_map(|quota| quota.value().ok());
    let names: BTreeSet<String> = quotas
        .flat_map(|quota| amounts::read(quota.sub("spec").sub("hard")).into_keys())
        .collect();
    let is_counted = |kind: &&Arc<Kind>| {
        usage::measure(kind).is_some_and(|measure| {
            names
                .iter()
                .any(|name| usage::is_about(name, kind, measure))
        })
    };
    let mut kinds: Vec<Arc<Kind>> = cluster
        .registry()
        .present()
        .iter()
        .filter(is_counted)
        .cloned()
        .collect();
    // The versions of a resource have the same objects.
    kinds.dedup_by(|one, other| one.storage_prefix == other.storage_prefix);
    kinds
}

/// False: somebody paid meanwhile, so it has to be done again.
async fn count(
    cluster: &Cluster,
    namespace: &str,
    kinds: Vec<Arc<Kind>>,
    elsewhere: Amounts,
) -> Result<bool, StatusError> {
    let Some(quota_kind) = cluster.registry().served_resource("", RESOURCE) else {
        return Ok(true);
    };
    let quotas: Vec<Arc<Entry>> = cluster
        .cache()
        .snapshot(&quota_kind)
        .in_namespace(namespace)
        .cloned()
        .collect();
    let Some(newest) = quotas.iter().map(|quota| quota.revision()).max() else {
        return Ok(true);
    };
    // All that was paid for is among what is counted.
    cluster.cache().reached(newest).await?;
    let objects: Vec<_> = kinds
        .into_iter()
        .map(|kind| (cluster.cache().snapshot(&kind), kind))
        .collect();
    let (own, shared) = (namespace.to_owned(), cluster.clone());
    let counted = keelson_process::spawn_blocking(move || {
        let count = |quota: Arc<Entry>| {
            Some((
                recounted(&shared, &quota.value().ok()?, &own, &objects, &elsewhere)?,
                quota,
            ))
        };
        quotas.into_iter().filter_map(count).collect::<Vec<_>>()
    });
    let mut is_done = true;
    for (recounted, quota) in counted.await.map_err(StatusError::internal)? {
        let write = Write {
            key: quota_kind.storage_key(namespace, quota.name()),
            expected: quota.revision(),
            value: Some(encode(&recounted)),
            guard: None,
            extra_operations: Vec::new(),
            lease: 0,
        };
        is_done &= matches!(
            cluster.store().commit(&write).await?,
            Outcome::Committed { .. }
        );
    }
    Ok(is_done)
}

/// The quota with what is used now; None if that is what it says.
fn recounted(
    cluster: &Cluster,
    quota: &Value,
    namespace: &str,
    objects: &[(Arc<Snapshot>, Arc<Kind>)],
    elsewhere: &Amounts,
) -> Option<Value> {
    let hard = amounts::read(quota.sub("spec").sub("hard"));
    let mut used = used(cluster, quota, &hard, namespace, objects);
    for (name, amount) in &mut used {
        *amount = elsewhere.get(name).copied().unwrap_or(*amount);
    }
    let status = quota.sub("status");
    if amounts::read(status.sub("hard")) == hard && amounts::read(status.sub("used")) == used {
        return None;
    }
    let mut recounted = quota.clone();
    recounted["status"] =
        json!({ "hard": amounts::to_value(&hard), "used": amounts::to_value(&used) });
    Some(recounted)
}

fn used(
    cluster: &Cluster,
    quota: &Value,
    hard: &Amounts,
    namespace: &str,
    objects: &[(Arc<Snapshot>, Arc<Kind>)],
) -> Amounts {
    let now = Timestamp::now();
    let mut used: Amounts = hard
        .keys()
        .map(|name| (name.clone(), Default::default()))
        .collect();
    for (snapshot, kind) in objects {
        let Some(measure) = usage::measure(kind) else {
            continue;
        };
        if !hard.keys().any(|name| usage::is_about(name, kind, measure)) {
            continue;
        }
        // Where only their number counts, nobody needs to read them.
        let read = |entry: &Arc<Entry>| match measure {
            usage::Measure::Number => Some(Value::Null),
            _ => entry.value().ok(),
        };
        for object in snapshot.in_namespace(namespace).filter_map(read) {
            if scopes::cover(quota, measure, &object) {
                let mut more = devices::usage_in(cluster, kind, measure, &object, now);
                more.retain(|name, _| hard.contains_key(name));
                amounts::add(&mut used, &more);
            }
        }
    }
    used
}
