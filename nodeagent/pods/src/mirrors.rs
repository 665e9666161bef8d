//! Mirror pods: how static pods show in the API. What becomes of a mirror does nothing to its pod,
//! and it is made anew.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_client::informer::Informer;
use keelson_client::{DeleteOptions, Error};
use keelson_process::Backoff;
use nodeagent_resources::spec::{self, MIRROR, MIRROR_UID};
use tokio::sync::watch;

use super::memory::TERMINATED;
use crate::context::Context;

const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(20));

/// Keeps a mirror for each of `running`, and no other. Runs until the watch ends.
pub async fn run(
    context: Context,
    pods: Informer<Pod>,
    mut running: watch::Receiver<Vec<Arc<Pod>>>,
) {
    if !pods.synced().await {
        return;
    }
    let mut changes = pods.subscribe_to(spec::is_mirror);
    let mut retry = RETRY;
    loop {
        let wanted = running.borrow_and_update().clone();
        let is_settled = settle(&context, &pods, &wanted).await;
        tokio::select! {
            changed = running.changed() => if changed.is_err() { return } else { retry.reset() },
            batch = changes.batch(), if is_settled => if batch.is_none() { return } else { retry.reset() },
            () = tokio::time::sleep(retry.fail()), if !is_settled => {}
        }
    }
}

/// Whether a pod of the API is this one's mirror, and stays so. One that tells of a shutdown is of
/// no use when the node is back.
pub fn shows(mirror: &Pod, pod: &Pod, is_shutting_down: bool) -> bool {
    let reason = mirror
        .status
        .as_ref()
        .and_then(|status| status.reason.as_deref());
    spec::annotation(mirror, MIRROR) == Some(spec::uid(pod))
        && !spec::is_deleted(mirror)
        && (is_shutting_down || reason != Some(TERMINATED))
}

/// The static pod with what its actor has to know of the API: where to report, and what stands
/// there.
pub fn seen_through(pod: &Pod, mirror: Option<&Pod>) -> Pod {
    let mut pod = pod.clone();
    pod.status = mirror.and_then(|mirror| mirror.status.clone());
    pod.metadata.resource_version =
        mirror.and_then(|mirror| mirror.metadata.resource_version.clone());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.remove(MIRROR_UID);
    annotations.extend(mirror.map(|mirror| (MIRROR_UID.to_owned(), spec::uid(mirror).to_owned())));
    pod
}

/// False if something has to be tried again.
async fn settle(context: &Context, pods: &Informer<Pod>, wanted: &[Arc<Pod>]) -> bool {
    let present: Vec<Arc<Pod>> = pods
        .store()
        .values()
        .filter(|pod| spec::is_mirror(pod))
        .cloned()
        .collect();
    let mut is_settled = true;
    let mut note = |pod: &Pod, outcome: Result<(), Error>| {
        if let Err(error) = outcome {
            tracing::warn!(pod = spec::long_name(pod), %error, "cannot show a static pod in the API as it is");
            is_settled = false;
        }
    };
    for mirror in &present {
        if !wanted
            .iter()
            .any(|pod| shows(mirror, pod, context.is_shutting_down()))
        {
            note(mirror, remove(context, mirror).await);
        }
    }
    for pod in wanted
        .iter()
        .filter(|pod| pods.get(spec::namespace(pod), spec::name(pod)).is_none())
    {
        note(pod, make(context, pod).await);
    }
    is_settled
}

async fn remove(context: &Context, mirror: &Pod) -> Result<(), Error> {
    let options = DeleteOptions::of_uid(spec::uid(mirror)).grace_period_seconds(0);
    match context
        .client
        .namespaced::<Pod>(spec::namespace(mirror))
        .delete(spec::name(mirror), &options)
        .await
    {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        outcome => outcome,
    }
}

async fn make(context: &Context, pod: &Pod) -> Result<(), Error> {
    let node = context.client.all::<Node>().get(&context.node.name).await?;
    let mut mirror = seen_through(pod, None);
    mirror.metadata.uid = None;
    mirror.metadata.owner_references = Some(vec![OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: context.node.name.clone(),
        uid: node.metadata.uid.unwrap_or_default(),
        controller: Some(true),
        ..OwnerReference::default()
    }]);
    match context
        .client
        .namespaced::<Pod>(spec::namespace(pod))
        .create(&mirror)
        .await
    {
        Err(error) if error.is_already_exists() => Ok(()),
        outcome => outcome.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixtures::deleted;
    use super::*;

    fn pod(uid: &str, shown: &str, reason: &str) -> Pod {
        let metadata = json!({"uid": uid, "annotations": {MIRROR: shown}});
        serde_json::from_value(json!({"metadata": metadata, "status": {"reason": reason}}))
            .expect("a pod")
    }

    #[test]
    fn a_mirror_shows_one_version_of_a_file_in_one_life_of_the_node() {
        let (own, mirror) = (pod("hash", "hash", ""), pod("m", "hash", ""));
        assert!(
            spec::is_mirror(&mirror) && !spec::is_static(&mirror) && shows(&mirror, &own, false)
        );
        assert!(!shows(&pod("m", "older", ""), &own, false));
        assert!(!shows(&deleted(mirror.clone(), 30), &own, false));
        let ended = pod("m", "hash", TERMINATED);
        assert!(shows(&ended, &own, true) && !shows(&ended, &own, false));

        let seen = seen_through(&own, Some(&mirror));
        assert_eq!(
            (spec::uid(&seen), spec::api_uid(&seen)),
            ("hash", Some("m"))
        );
        assert_eq!(spec::api_uid(&seen_through(&seen, None)), None);
    }
}
