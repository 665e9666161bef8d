//! One round for one workload: does it still run with what its ConfigMaps and Secrets say?

use std::sync::Arc;
use std::time::Duration;

use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, ObjectKey, Patch, reference};
use keelson_objects::keys::{CONFIG_HASH, CONFIG_SEEN};
use serde_json::json;
use tokio::sync::OnceCell;

use super::content::{Content, Contents, State, used};
use super::{CONTROLLER, Known, Rolling};
use crate::framework::{Context, Error, Reconciler, follow};
use crate::objects::meta;
use crate::workloads::template::Fnv64;

pub struct Rollouts<O> {
    context: Arc<Context>,
    client: Client,
    workloads: Informer<O>,
    events: EventRecorder,
    contents: Known,
    queue: WorkQueue<ObjectKey>,
    /// This kind's workloads are queued when something changes.
    followed: OnceCell<()>,
}

impl<O: Rolling> Rollouts<O> {
    pub fn new(
        context: &Arc<Context>,
        workloads: Informer<O>,
        contents: Known,
        queue: WorkQueue<ObjectKey>,
    ) -> Self {
        Self {
            context: context.clone(),
            client: context.client.clone(),
            workloads,
            events: context.events(CONTROLLER),
            contents,
            queue,
            followed: OnceCell::new(),
        }
    }

    async fn contents(&self) -> &Contents {
        let contents = self
            .contents
            .get_or_init(|| Contents::follow(&self.context))
            .await;
        let follow = || async {
            for informer in [&contents.config_maps, &contents.secrets] {
                let handler =
                    follow_contents(informer.clone(), self.workloads.clone(), self.queue.clone());
                self.context.spawn_vital(CONTROLLER, handler);
            }
        };
        self.followed.get_or_init(follow).await;
        contents
    }
}

impl<O: Rolling> Reconciler for Rollouts<O> {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(workload) = self
            .workloads
            .get_key(key)
            .filter(|workload| workload.asks())
        else {
            return Ok(None);
        };
        let Some(spec) = workload.template().spec.as_ref() else {
            return Ok(None);
        };
        let contents = self.contents().await;
        let state = contents.state(&key.namespace, &used(spec));
        let seen = meta::annotation(workload.metadata(), CONFIG_SEEN)
            .and_then(|text| serde_json::from_str(text).ok());
        if seen.as_ref() == Some(&state) {
            return Ok(None);
        }
        let text = serde_json::to_string(&state).unwrap_or_default();
        let version = &workload.metadata().resource_version;
        let mut patch =
            json!({"metadata": {"resourceVersion": version, "annotations": {CONFIG_SEEN: text}}});
        let changed = seen.map(|seen| changed(&seen, &state)).unwrap_or_default();
        if !changed.is_empty() {
            let hash = format!("{:016x}", Fnv64::default().add(text.as_bytes()).value());
            patch["spec"] = json!({"template": {"metadata": {"annotations": {CONFIG_HASH: hash}}}});
        }
        self.client
            .namespaced::<O>(&key.namespace)
            .patch(&key.name, &Patch::Merge(patch))
            .await?;
        if !changed.is_empty() {
            let message = format!(
                "Rolling out pods with the new content of {}",
                changed.join(", ")
            );
            self.events
                .normal(&reference(workload.as_ref()), "ConfigChanged", message);
        }
        Ok(None)
    }
}

/// What was used before and is another now. Who begins to use something gets it as it is.
fn changed(seen: &State, state: &State) -> Vec<String> {
    let is_changed = |name: &&String| {
        state
            .get(*name)
            .is_some_and(|present| seen.get(*name) != Some(present))
    };
    seen.keys().filter(is_changed).cloned().collect()
}

/// Queues the workloads that use what has changed.
async fn follow_contents<O: Rolling>(
    contents: Informer<Content>,
    workloads: Informer<O>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = contents.subscribe();
    while let Some(event) = changes.next().await {
        let changed = match event {
            Event::Applied {
                old: Some(old),
                new,
            } if old.hash == new.hash => continue,
            Event::Applied { new: content, .. } | Event::Deleted(content) => content.key(),
            Event::Resync => {
                follow::all(&workloads, &queue);
                continue;
            }
        };
        for workload in workloads
            .store()
            .namespace(&changed.namespace)
            .filter(|workload| workload.asks())
        {
            let spec = workload.template().spec.as_ref();
            if spec.is_some_and(|spec| used(spec).keys().any(|(_, name)| **name == *changed.name)) {
                queue.add(workload.key());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_new_or_gone_is_no_change() {
        let state = |pairs: &[(&str, &str)]| -> State {
            pairs
                .iter()
                .map(|(name, hash)| ((*name).to_owned(), (*hash).to_owned()))
                .collect()
        };
        let seen = state(&[("configmap/a", "1"), ("secret/b", "")]);
        let cases = [
            (state(&[("configmap/a", "1"), ("secret/b", "")]), vec![]),
            (
                state(&[("configmap/a", "2"), ("secret/b", "")]),
                vec!["configmap/a"],
            ),
            (
                state(&[("configmap/a", "1"), ("secret/b", "3")]),
                vec!["secret/b"],
            ),
            (state(&[("configmap/a", "1"), ("configmap/c", "4")]), vec![]),
            (state(&[]), vec![]),
        ];
        for (present, expected) in cases {
            assert_eq!(changed(&seen, &present), expected, "{present:?}");
        }
    }
}
