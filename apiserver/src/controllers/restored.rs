//! Prepares the volumes of a restored cluster, before any client reads them.
//! [`keelson_volumes::restored`] takes the decisions.
//!
//! A restored store begins at the revision that is the number of its incarnation. So an object with
//! a lower revision is as the backup had it, and is changed only once.

use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::Entry;
use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_registry::Verb;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use keelson_objects::status::StatusError;
use keelson_objects::value::merge_patch;
use keelson_process::identity::incarnation::Component;
use keelson_volumes::restored::{claim_annotations, volume_annotations};
use serde_json::{Map, Value, json};

/// A store that takes no writes must not keep the server from starting. Nodes still retire whatever
/// a request would discard.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CONCURRENT_WRITES: usize = 32;

pub async fn prepare(cluster: &Cluster) {
    let own = cluster
        .settings()
        .node_client
        .as_ref()
        .and_then(Component::of_files);
    let incarnation = own.map_or(0, |own| own.incarnation.cast_signed());
    // A snapshot can be restored with its own revisions, which then do not tell what is from the
    // backup.
    if incarnation == 0 || cluster.cache().revision() < incarnation {
        return;
    }
    let annotate_both = async || {
        annotate_all(
            cluster,
            "persistentvolumeclaims",
            incarnation,
            claim_annotations,
        )
        .await?;
        annotate_all(
            cluster,
            "persistentvolumes",
            incarnation,
            volume_annotations,
        )
        .await
    };
    let retried = async {
        while let Err(error) = annotate_both().await {
            tracing::warn!(%error, "cannot prepare the restored volumes, trying again");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, retried).await.is_err() {
        tracing::error!("serving restored volumes whose pending requests are not withdrawn");
    }
}

async fn annotate_all(
    cluster: &Cluster,
    resource: &str,
    incarnation: i64,
    decide: fn(&Value) -> Map<String, Value>,
) -> Result<(), StatusError> {
    let Some(kind) = cluster.registry().served_resource("", resource) else {
        return Ok(());
    };
    let (snapshot, kind) = (cluster.cache().snapshot(&kind), &kind);
    let annotate = |object: &mut Value| {
        let patch = json!({"metadata": {"annotations": decide(object)}});
        merge_patch(object, &patch);
        Ok(())
    };
    let restored = stream::iter(
        snapshot
            .iter()
            .filter(|entry| entry.revision() < incarnation),
    )
    .map(Ok);
    let change = |entry: &Arc<Entry>| {
        let entry = entry.clone();
        async move {
            if decide(&entry.value()?).is_empty() {
                return Ok(());
            }
            let (namespace, name) = (entry.namespace(), entry.name());
            let request = Request::own(Verb::Update, kind, namespace, name);
            cluster
                .modify(&request, kind, namespace, name, annotate)
                .await
                .map(drop)
        }
    };
    restored
        .try_for_each_concurrent(CONCURRENT_WRITES, change)
        .await
}
