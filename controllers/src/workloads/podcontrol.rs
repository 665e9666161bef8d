//! Making and deleting pods for the object that controls them: a few at first and then more, each
//! told in an event, and all remembered until the cache shows them.

use std::future::Future;
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{ObjectReference, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::events::EventRecorder;
use keelson_client::{Client, DeleteOptions, Error, Object};

use crate::framework::expectations::Expectations;
use crate::objects::{Pod, meta, ownership};

/// More pods than this are not made or deleted in one go.
pub const BURST: usize = 500;

/// How many pods like this one are planned in one go. Each is a copy of its template, which may be
/// a mebibyte.
pub(crate) fn burst_of(pod: &NewPod) -> usize {
    const BYTES: usize = 1 << 20;
    (BYTES / serde_json::to_vec(pod).map_or(1, |json| json.len())).max(1)
}

/// Requests for one object that are under way at once.
const CONCURRENCY: usize = 32;

/// The sizes of slow-start batches: one, then twice as many each time. A failing first pod costs
/// one request and not hundreds.
fn batches(count: usize) -> impl Iterator<Item = usize> {
    let mut left = count;
    let mut size = 1;
    std::iter::from_fn(move || {
        let batch = size.min(left);
        left -= batch;
        size *= 2;
        (batch > 0).then_some(batch)
    })
}

/// Works on all items in slow-start batches. After a batch with a failure the rest is not tried:
/// there are fewer outcomes than items then.
pub async fn slowly<T, R, F>(items: Vec<T>, work: impl Fn(T) -> F) -> Vec<Result<R, Error>>
where
    F: Future<Output = Result<R, Error>>,
{
    let mut outcomes = Vec::with_capacity(items.len());
    let sizes = batches(items.len());
    let mut items = items.into_iter();
    for size in sizes {
        let batch: Vec<F> = items.by_ref().take(size).map(&work).collect();
        outcomes.extend(
            futures::stream::iter(batch)
                .buffer_unordered(CONCURRENCY)
                .collect::<Vec<_>>()
                .await,
        );
        if outcomes.iter().any(Result::is_err) {
            break;
        }
    }
    outcomes
}

/// A pod that is to be made, with all its fields.
pub type NewPod = k8s_openapi::api::core::v1::Pod;

/// The pod that a template describes, with a generated name, controlled by `owner`.
pub fn new_pod<O: Object>(template: &PodTemplateSpec, owner: &O) -> NewPod {
    let of_template = template.metadata.as_ref();
    let owner = owner.metadata();
    NewPod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", meta::name(owner))),
            namespace: owner.namespace.clone(),
            labels: of_template.and_then(|metadata| metadata.labels.clone()),
            annotations: of_template.and_then(|metadata| metadata.annotations.clone()),
            finalizers: of_template.and_then(|metadata| metadata.finalizers.clone()),
            owner_references: Some(vec![ownership::controller_reference(
                owner,
                O::API_VERSION,
                O::KIND,
            )]),
            ..Default::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// What became of an order.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Pods that were made, or deleted, by it.
    pub done: usize,
    /// The first failure that is worth telling.
    pub failure: Option<Error>,
}

pub struct PodControl {
    client: Client,
    events: EventRecorder,
    pub expectations: Arc<Expectations>,
}

impl PodControl {
    pub fn new(client: &Client, events: EventRecorder) -> Self {
        Self {
            client: client.clone(),
            events,
            expectations: Arc::default(),
        }
    }

    /// Makes these pods for `owner`, whose expectations are kept under `key`.
    pub async fn create(
        &self,
        key: &str,
        owner: &ObjectReference,
        pods: Vec<Arc<NewPod>>,
    ) -> Outcome {
        let wanted = pods.len();
        if wanted == 0 {
            return Outcome::default();
        }
        self.expectations.expect_creations(key, wanted);
        let api = self
            .client
            .namespaced::<NewPod>(owner.namespace.as_deref().unwrap_or_default());
        let create = |pod: Arc<NewPod>| {
            let api = api.clone();
            async move { api.create(&pod).await }
        };
        let mut outcome = Outcome::default();
        for created in slowly(pods, create).await {
            match created {
                Ok(pod) => {
                    outcome.done += 1;
                    let message = format!("Created pod: {}", meta::name(&pod.metadata));
                    self.events.normal(owner, "SuccessfulCreate", message);
                }
                // Nothing can be made here any more, and nobody needs to be told.
                Err(error) if error.is_namespace_terminating() => {}
                Err(error) => {
                    self.events
                        .warning(owner, "FailedCreate", format!("Error creating: {error}"));
                    outcome.failure.get_or_insert(error);
                }
            }
        }
        self.expectations
            .creations_observed(key, wanted - outcome.done);
        outcome
    }

    /// Deletes these pods of `owner`, whose expectations are kept under `key`.
    pub async fn delete(&self, key: &str, owner: &ObjectReference, pods: Vec<Arc<Pod>>) -> Outcome {
        if pods.is_empty() {
            return Outcome::default();
        }
        self.expectations.expect_deletions(
            key,
            pods.iter().map(|pod| meta::uid(&pod.metadata).to_owned()),
        );
        let api = self
            .client
            .namespaced::<Pod>(owner.namespace.as_deref().unwrap_or_default());
        let delete = |pod: Arc<Pod>| {
            let api = api.clone();
            async move {
                let options = DeleteOptions::of_uid(meta::uid(&pod.metadata));
                let outcome = api.delete(meta::name(&pod.metadata), &options).await;
                (pod, outcome)
            }
        };
        let deletions: Vec<_> = pods.into_iter().map(delete).collect();
        let outcomes: Vec<_> = futures::stream::iter(deletions)
            .buffer_unordered(CONCURRENCY)
            .collect()
            .await;
        let mut outcome = Outcome::default();
        for (pod, deleted) in outcomes {
            match deleted {
                Ok(()) => {
                    outcome.done += 1;
                    let message = format!("Deleted pod: {}", meta::name(&pod.metadata));
                    self.events.normal(owner, "SuccessfulDelete", message);
                }
                Err(error) => {
                    self.expectations
                        .deletion_observed(key, meta::uid(&pod.metadata));
                    // A pod that is gone already, or whose name another has now, needed no
                    // deleting.
                    if error.is_not_found() || error.is_conflict() {
                        outcome.done += 1;
                        continue;
                    }
                    self.events
                        .warning(owner, "FailedDelete", format!("Error deleting: {error}"));
                    outcome.failure.get_or_insert(error);
                }
            }
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_double() {
        let cases: [(usize, &[usize]); 5] = [
            (0, &[]),
            (1, &[1]),
            (3, &[1, 2]),
            (10, &[1, 2, 4, 3]),
            (500, &[1, 2, 4, 8, 16, 32, 64, 128, 245]),
        ];
        for (count, expected) in cases {
            assert_eq!(batches(count).collect::<Vec<_>>(), expected);
        }
    }
}
