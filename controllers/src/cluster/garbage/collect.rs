//! Examining one object, and doing what was decided.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Api, Client, DeleteOptions, PartialObject, Patch, Propagation};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::CONTROLLER;
use super::absent::Absences;
use super::decide::{self, Decision, Owner, Policy};
use super::graph::{Graph, Work};
use super::identity::{FOREGROUND, ORPHAN, Observed, Record, Source};
use crate::framework::dynamic::ResourceType;
use crate::framework::{Context, Error, Reconciler};

/// An owner that only a live read has shown may go before its watch ever shows it, and then no
/// event tells of its end.
const UNSEEN_OWNER: Duration = Duration::from_secs(30);

impl fmt::Display for Work {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Examine(uid) => write!(formatter, "{uid}"),
            Self::Release(uid) => write!(formatter, "dependents of {uid}"),
            Self::Warn(uid) => write!(formatter, "owner references of {uid}"),
        }
    }
}

fn out_of_reach(reference: &OwnerReference, namespace: &str) -> String {
    let OwnerReference {
        api_version,
        kind,
        name,
        uid,
        ..
    } = reference;
    format!(
        "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in namespace \"{namespace}\""
    )
}

#[derive(Default)]
struct Known {
    graph: Graph,
    /// The served resource types, keyed by group and kind.
    served: BTreeMap<(String, String), Arc<ResourceType>>,
    absent: Absences,
}

impl Known {
    /// An owner as far as it is known without asking.
    fn owner(&self, dependent: &Observed, reference: &OwnerReference) -> Option<Owner> {
        let is_absent = || {
            self.absent
                .contain(reference, dependent.namespace())
                .then_some(Owner::Absent)
        };
        decide::known_owner(&self.graph, dependent, reference).or_else(is_absent)
    }
}

pub struct Collector {
    client: Client,
    queue: WorkQueue<Work>,
    events: EventRecorder,
    known: Mutex<Known>,
}

impl Collector {
    pub fn new(context: &Context, queue: WorkQueue<Work>) -> Self {
        Self {
            client: context.client.clone(),
            queue,
            events: context.events(CONTROLLER),
            known: Mutex::default(),
        }
    }

    pub fn set_served(&self, types: &BTreeSet<Arc<ResourceType>>) {
        let by_kind = types
            .iter()
            .map(|one| ((one.group.clone(), one.kind.clone()), one.clone()));
        self.known.lock().served = by_kind.collect();
    }

    fn add(&self, work: Vec<Work>) {
        work.into_iter().for_each(|work| self.queue.add(work));
    }

    pub fn observe(&self, object: Observed) {
        let work = self.known.lock().graph.observe(object);
        self.add(work);
    }

    pub fn forget(&self, uid: &str) {
        let mut known = self.known.lock();
        let Known { graph, absent, .. } = &mut *known;
        // Its kind may go right after it, and then nobody can be asked.
        if let Some(owner) = graph.get(uid) {
            for dependent in graph.dependents(uid) {
                if let Some(reference) = dependent
                    .reference_to(uid)
                    .filter(|reference| owner.is_named_by(reference, dependent))
                {
                    absent.remember(reference, owner.namespace());
                }
            }
        }
        let work = graph.forget(uid);
        drop(known);
        self.add(work);
    }

    /// Takes in the complete state of a kind.
    pub fn observe_all<K: Source>(&self, kind: &Arc<ResourceType>, informer: &Informer<K>) {
        let store = informer.store();
        let mut known = self.known.lock();
        let mut work = Vec::new();
        for object in store.values() {
            work.extend(known.graph.observe(Observed {
                kind: kind.clone(),
                record: object.record(),
            }));
        }
        let present = store.values().map(|object| object.uid().into()).collect();
        work.extend(known.graph.retain(kind, &present));
        drop(known);
        self.add(work);
    }

    /// A kind is no longer served: what was known of it is forgotten, and nothing is concluded from
    /// that.
    pub fn forget_kind(&self, kind: &ResourceType) {
        let _ = self.known.lock().graph.retain(kind, &BTreeSet::new());
    }

    pub fn examine_everything(&self) {
        let (work, objects) = {
            let known = self.known.lock();
            (known.graph.everything_to_examine(), known.graph.len())
        };
        tracing::debug!(
            objects,
            to_examine = work.len(),
            "checking the whole dependency graph"
        );
        self.add(work);
    }

    fn api(&self, kind: &ResourceType, namespace: &str) -> Api<PartialObject> {
        self.client.resource(&kind.to_client(), namespace)
    }

    /// Returns when to examine it again.
    async fn examine(&self, uid: &str) -> Result<Option<Duration>, Error> {
        let (object, known_owners) = {
            let known = self.known.lock();
            let Some(object) = known.graph.get(uid).cloned() else {
                return Ok(None);
            };
            // For an object that is being deleted, only its dependents count.
            let references = object.owners.iter().filter(|_| !object.leaving);
            let known_owners: Vec<Option<Owner>> =
                references.map(|one| known.owner(&object, one)).collect();
            (object, known_owners)
        };
        let (mut owners, mut again) = (Vec::with_capacity(known_owners.len()), None);
        for (reference, known_owner) in object.owners.iter().zip(known_owners) {
            let owner = match known_owner {
                Some(owner) => Some(owner),
                None => self.look_up(&object, reference).await?,
            };
            let Some(owner) = owner else {
                // The reference can never be resolved: it protects the object for good.
                return Ok(None);
            };
            if known_owner.is_none() && owner != Owner::Absent {
                again = Some(UNSEEN_OWNER);
            }
            owners.push(owner);
        }
        let decision = decide::decide(&self.known.lock().graph, &object, &owners);
        self.carry_out(&object, decision).await?;
        Ok(again)
    }

    /// Asks the API server for an owner; nothing if the reference points where an owner cannot be.
    async fn look_up(
        &self,
        dependent: &Observed,
        reference: &OwnerReference,
    ) -> Result<Option<Owner>, Error> {
        let group = reference
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        let kind = self
            .known
            .lock()
            .served
            .get(&(group.to_owned(), reference.kind.clone()))
            .cloned();
        let Some(kind) = kind else {
            let unknown = format!(
                "no kind {} of {} is served",
                reference.kind, reference.api_version
            );
            return Err(Error::Again(unknown));
        };
        if kind.namespaced && dependent.namespace().is_empty() {
            tracing::warn!(
                object = dependent.name(),
                owner = reference.name,
                "a cluster-scoped object refers to an owner in a namespace"
            );
            return Ok(None);
        }
        let namespace = if kind.namespaced {
            dependent.namespace()
        } else {
            ""
        };
        let live = self.api(&kind, namespace).find(&reference.name).await?;
        let owner = live
            .map(|live| Record::from(&live.metadata))
            .filter(|live| *live.uid == *reference.uid);
        Ok(Some(match owner {
            Some(owner) => decide::evaluate_owner(&owner),
            None => {
                self.known.lock().absent.remember(reference, namespace);
                Owner::Absent
            }
        }))
    }

    /// Says on an object which of its owners it cannot have, in upstream's words.
    fn warn(&self, uid: &str) {
        let known = self.known.lock();
        let Some(object) = known.graph.get(uid) else {
            return;
        };
        let about = ObjectReference {
            api_version: Some(object.kind.api_version()),
            kind: Some(object.kind.kind.clone()),
            namespace: Some(object.namespace().to_owned())
                .filter(|namespace| !namespace.is_empty()),
            name: Some(object.name().to_owned()),
            uid: Some(object.uid.to_string()),
            ..ObjectReference::default()
        };
        for reference in known.graph.references_out_of_reach(object) {
            let message = out_of_reach(reference, object.namespace());
            self.events
                .warning(&about, "OwnerRefInvalidNamespace", message);
        }
    }

    async fn carry_out(&self, object: &Observed, decision: Decision) -> Result<(), Error> {
        let api = self.api(&object.kind, object.namespace());
        match decision {
            Decision::Nothing => Ok(()),
            Decision::AwaitDependents(dependents) => {
                dependents
                    .into_iter()
                    .for_each(|uid| self.queue.add(Work::Examine(uid)));
                Ok(())
            }
            Decision::Delete(policy) => {
                tracing::debug!(
                    kind = object.kind.kind,
                    namespace = object.namespace(),
                    name = object.name(),
                    ?policy,
                    "collecting"
                );
                let options = DeleteOptions {
                    resource_version: Some(object.resource_version.to_string()),
                    propagation: Some(match policy {
                        Policy::Background => Propagation::Background,
                        Policy::Foreground => Propagation::Foreground,
                        Policy::Orphan => Propagation::Orphan,
                    }),
                    ..DeleteOptions::of_uid(&*object.uid)
                };
                settled(api.delete(object.name(), &options).await)
            }
            Decision::KeepReferences(references) => {
                self.write(object, json!({ "ownerReferences": references }))
                    .await
            }
            Decision::Finish => self.drop_finalizer(object, FOREGROUND).await,
        }
    }

    /// Lets go of an owner's dependents, then lets the owner go.
    async fn release(&self, uid: &str) -> Result<(), Error> {
        let (owner, known_dependents, kinds) = {
            let known = self.known.lock();
            let owner = known
                .graph
                .get(uid)
                .filter(|owner| owner.awaits_release_of_dependents())
                .cloned();
            let Some(owner) = owner else {
                return Ok(());
            };
            (
                owner,
                known.graph.dependents(uid).cloned().collect::<Vec<_>>(),
                known.served.values().cloned().collect(),
            )
        };
        let mut dependents = super::dependents::list(&self.client, kinds, &owner).await?;
        let listed: BTreeSet<Arc<str>> = dependents
            .iter()
            .map(|dependent| dependent.uid.clone())
            .collect();
        dependents.extend(
            known_dependents
                .into_iter()
                .filter(|known| !listed.contains(&known.uid)),
        );
        for dependent in dependents {
            let rest: Vec<&OwnerReference> = dependent
                .owners
                .iter()
                .filter(|one| one.uid != uid)
                .collect();
            self.write(&dependent, json!({ "ownerReferences": rest }))
                .await?;
        }
        self.drop_finalizer(&owner, ORPHAN).await
    }

    async fn drop_finalizer(&self, object: &Observed, finalizer: &str) -> Result<(), Error> {
        let rest: Vec<&String> = object
            .finalizers
            .iter()
            .filter(|one| *one != finalizer)
            .collect();
        self.write(object, json!({ "finalizers": rest })).await
    }

    /// Writes a part of the metadata, on the condition that the object still is what was evaluated.
    async fn write(&self, object: &Observed, mut metadata: Value) -> Result<(), Error> {
        metadata["uid"] = object.uid.as_ref().into();
        metadata["resourceVersion"] = object.resource_version.as_ref().into();
        let patch = Patch::Merge(json!({ "metadata": metadata }));
        let api = self.api(&object.kind, object.namespace());
        settled(api.patch(object.name(), &patch).await.map(drop))
    }
}

/// What is gone already needs nothing more.
fn settled(outcome: Result<(), keelson_client::Error>) -> Result<(), Error> {
    match outcome {
        Err(error) if error.is_not_found() => Ok(()),
        outcome => Ok(outcome?),
    }
}

impl Reconciler for Collector {
    type Key = Work;

    async fn reconcile(&self, work: &Work) -> Result<Option<Duration>, Error> {
        match work {
            Work::Examine(uid) => return self.examine(uid).await,
            Work::Release(uid) => self.release(uid).await?,
            Work::Warn(uid) => self.warn(uid),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn an_absent_owner_is_asked_for_anew_under_another_name() {
        let kind = ResourceType {
            group: String::new(),
            version: "v1".into(),
            resource: "configmaps".into(),
            kind: "ConfigMap".into(),
            namespaced: true,
            verbs: Vec::new(),
        };
        let metadata = ObjectMeta {
            namespace: Some("here".into()),
            name: Some("child".into()),
            ..Default::default()
        };
        let dependent = Observed {
            kind: Arc::new(kind),
            record: Arc::new((&metadata).into()),
        };
        let gone: OwnerReference =
            object(json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "u"}));
        let mut known = Known::default();
        known.absent.remember(&gone, "here");
        assert_eq!(known.owner(&dependent, &gone), Some(Owner::Absent));
        let unserved = OwnerReference {
            api_version: "example.com/v1".into(),
            kind: "Unserved".into(),
            ..gone.clone()
        };
        assert_eq!(known.owner(&dependent, &unserved), None);
        assert_eq!(
            out_of_reach(&gone, "here"),
            "ownerRef [v1/ConfigMap, namespace: here, name: gone, uid: u] does not exist in namespace \"here\""
        );
    }
}
