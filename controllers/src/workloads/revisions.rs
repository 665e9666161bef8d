//! The history of what runs pods from a template without ReplicaSets between: one
//! ControllerRevision for each template that it had, numbered in the order in which they were in
//! use last.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, DeleteOptions, Object, Patch};
use keelson_objects::meta::TRACEPARENT;
use serde_json::json;

use crate::framework::informers::claimable;
use crate::framework::{Context, Error, Shared};
use crate::objects::{meta, ownership};
use crate::workloads::{claims, template};

/// The label by which a pod tells its revision.
pub const OF_POD: &str = "controller-revision-hash";

impl Shared for ControllerRevision {
    fn options() -> InformerOptions<Self> {
        claimable()
    }
}

/// The template that a revision keeps.
pub fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = revision.data.0.pointer("/spec/template")?.clone();
    template.as_object_mut()?.remove("$patch");
    keelson_client::codecs::from_value(template).ok()
}

/// A new revision for a template, in the form in which clients apply it to roll back: a strategic
/// merge patch of the owner. Its hash is under the label `hash_label`.
fn new<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    number: i64,
    collisions: Option<i32>,
    hash_label: &str,
) -> ControllerRevision {
    let hash = template::hash(template, collisions);
    let mut data = json!({"spec": {"template": template}});
    data["spec"]["template"]["$patch"] = "replace".into();
    // kubectl finds the present revision by comparing bytes with what Go writes.
    data.sort_all_objects();
    let mut labels = template
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.labels.clone())
        .unwrap_or_default();
    labels.insert(hash_label.to_owned(), hash.clone());
    let owner = owner.metadata();
    let mut annotations = owner.annotations.clone().unwrap_or_default();
    // The trace context belongs to the object that it was set on.
    annotations.remove(TRACEPARENT);
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", meta::name(owner))),
            namespace: owner.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
            owner_references: Some(vec![ownership::controller_reference(
                owner,
                O::API_VERSION,
                O::KIND,
            )]),
            ..Default::default()
        },
        data: RawExtension(data),
        revision: Some(number),
    }
}

/// What the history needs so that its latest revision is the present template.
#[derive(Debug, PartialEq)]
enum Next {
    /// It is there.
    Latest(Arc<ControllerRevision>),
    /// The template was in use before: its revision gets this number.
    Again(Arc<ControllerRevision>, i64),
    /// The template is new, and its revision gets this number.
    New(i64),
}

/// `history` is in order.
fn next(history: &[Arc<ControllerRevision>], present: &PodTemplateSpec) -> Next {
    let is_present = |revision: &Arc<ControllerRevision>| {
        template_of(revision).is_some_and(|template| template::same(&template, present))
    };
    let number = history
        .last()
        .map_or(1, |last| last.revision.unwrap_or(0).saturating_add(1));
    match history.iter().rposition(is_present) {
        Some(index) if index + 1 == history.len() => Next::Latest(history[index].clone()),
        Some(index) => Next::Again(history[index].clone(), number),
        None => Next::New(number),
    }
}

/// The revision that [`History::settle`] would come to, without writing it. `history` is in order.
pub fn foreseen<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    history: &[Arc<ControllerRevision>],
) -> Arc<ControllerRevision> {
    match next(history, template) {
        Next::Latest(revision) | Next::Again(revision, _) => revision,
        Next::New(number) => Arc::new(new(owner, template, number, None, OF_POD)),
    }
}

/// The revisions that there is no room for: the oldest, and none that is in use.
pub fn surplus(
    history: &[Arc<ControllerRevision>],
    is_live: impl Fn(&ControllerRevision) -> bool,
    limit: Option<i32>,
) -> Vec<Arc<ControllerRevision>> {
    let limit = usize::try_from(limit.unwrap_or(10)).unwrap_or(0);
    let past: Vec<_> = history
        .iter()
        .filter(|revision| !is_live(revision))
        .cloned()
        .collect();
    let count = past.len().saturating_sub(limit);
    past.into_iter().take(count).collect()
}

/// The revision of the present template, or the news that its name is taken by another.
pub enum Settled {
    Revision(Arc<ControllerRevision>),
    Collision,
}

/// Reads and writes histories.
pub struct History {
    client: Client,
    revisions: Informer<ControllerRevision>,
    hash_label: &'static str,
}

impl History {
    pub fn new(context: &Context, hash_label: &'static str) -> Self {
        Self {
            client: context.client.clone(),
            revisions: context.informer(),
            hash_label,
        }
    }

    /// The revisions of `owner`, in order.
    pub async fn of<O: Object>(
        &self,
        owner: &O,
        selector: &LabelSelector,
    ) -> Result<Vec<Arc<ControllerRevision>>, Error> {
        let mut history =
            claims::claim(&self.client, &self.revisions, owner, selector, |_| true).await?;
        history.sort_by_key(|one| {
            (
                one.revision,
                meta::created(&one.metadata),
                one.metadata.name.clone(),
            )
        });
        Ok(history)
    }

    /// Sees that the present template is the latest revision.
    pub async fn settle<O: Object>(
        &self,
        owner: &O,
        present: &PodTemplateSpec,
        history: &[Arc<ControllerRevision>],
        collisions: Option<i32>,
    ) -> Result<Settled, Error> {
        let api = self
            .client
            .namespaced::<ControllerRevision>(meta::namespace(owner.metadata()));
        let number = match next(history, present) {
            Next::Latest(revision) => return Ok(Settled::Revision(revision)),
            Next::Again(revision, number) => {
                let patch = json!({
                    "metadata": {"resourceVersion": revision.metadata.resource_version},
                    "revision": number,
                });
                let renumbered = api
                    .patch(meta::name(&revision.metadata), &Patch::Merge(patch))
                    .await?;
                return Ok(Settled::Revision(Arc::new(renumbered)));
            }
            Next::New(number) => number,
        };
        let revision = new(owner, present, number, collisions, self.hash_label);
        match api.create(&revision).await {
            Ok(created) => Ok(Settled::Revision(Arc::new(created))),
            Err(error) if error.is_already_exists() => {
                // Either an earlier round made it and the cache does not show it yet, or two
                // templates share a hash.
                let there = api.get(meta::name(&revision.metadata)).await?;
                let is_ours = meta::controller_of(&there.metadata)
                    .is_some_and(|controller| controller.uid == meta::uid(owner.metadata()));
                let same =
                    template_of(&there).is_some_and(|template| template::same(&template, present));
                Ok(if is_ours && same {
                    Settled::Revision(Arc::new(there))
                } else {
                    Settled::Collision
                })
            }
            Err(error) => Err(error.into()),
        }
    }

    pub async fn delete(&self, revisions: Vec<Arc<ControllerRevision>>) -> Result<(), Error> {
        for revision in revisions {
            let api = self
                .client
                .namespaced::<ControllerRevision>(meta::namespace(&revision.metadata));
            let options = DeleteOptions::of_uid(meta::uid(&revision.metadata));
            match api.delete(meta::name(&revision.metadata), &options).await {
                Err(error) if error.is_not_found() => {}
                outcome => outcome?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSet;

    use super::*;
    use crate::objects::fixtures::template;

    fn revision(image: &str, number: i64) -> Arc<ControllerRevision> {
        Arc::new(new(
            &StatefulSet::default(),
            &template(image),
            number,
            None,
            OF_POD,
        ))
    }

    #[test]
    fn a_revision_keeps_its_template() {
        let revision = revision("web:1", 1);
        assert_eq!(template_of(&revision), Some(template("web:1")));
        let patch = &revision.data.0["spec"]["template"];
        assert_eq!(patch["$patch"], "replace");
    }

    #[test]
    fn the_latest_revision_is_the_present_template() {
        let history = [revision("web:1", 1), revision("web:2", 4)];
        let cases = [
            ("web:2", Next::Latest(history[1].clone())),
            ("web:1", Next::Again(history[0].clone(), 5)),
            ("web:3", Next::New(5)),
        ];
        for (image, expected) in cases {
            assert_eq!(next(&history, &template(image)), expected, "{image}");
        }
        assert_eq!(next(&[], &template("web:1")), Next::New(1));
    }

    #[test]
    fn the_oldest_that_are_not_in_use_go() {
        let history: Vec<_> = (1..=5)
            .map(|number| revision(&format!("web:{number}"), number))
            .collect();
        let numbers = |limit| -> Vec<i64> {
            surplus(&history, |one| matches!(one.revision, Some(1 | 5)), limit)
                .iter()
                .filter_map(|one| one.revision)
                .collect()
        };
        assert_eq!(numbers(Some(1)), [2, 3]);
        assert_eq!(numbers(Some(0)), [2, 3, 4]);
        assert!(numbers(None).is_empty());
    }
}
