//! The cluster as a plan has changed it so far, and the rounds in which controllers and scheduler
//! react.
//!
//! Time is left out: a pod that ends is gone at once, and one that gets a node is ready at once.

mod claims;
mod needs;
mod outcome;
mod removals;
mod rounds;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use apiserver_validation::fields::{Fields, FieldsMut};
pub use claims::Provision;
use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use keelson_questions::PodKey;
use keelson_questions::scheduler::{self, Change, Decision, Outcome};
use serde_json::{Value, json};

use super::admission::Admission;
use super::effects::{Effect, NEW, Type};
use super::pods;
use super::workloads::{Tracked, owner_of};
use crate::advisers::Adviser;
use crate::budgets::Budgets;
use crate::model::{Any, Object as _};
use crate::objects::{NODES, PODS, Ref, Resource, group_and_kind, has_ended, is_ready, node_of};
use crate::view::{Sender, View};

pub const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ROUNDS: usize = 2000;

/// How a pod ends.
#[derive(Clone, Copy, PartialEq)]
pub enum End {
    /// Its budget has been charged already.
    Evicted,
    Deleted,
    Preempted,
    /// It is deleted, and its node never confirms that.
    Lost,
}

struct NewPod {
    pod: Value,
    /// The UID of its workload.
    owner: Option<String>,
    outcome: Option<Outcome>,
    /// Why it cannot start, wherever it is placed.
    lacks: Option<String>,
}

pub struct World<'a> {
    pub view: &'a View,
    pub admission: Admission<'a>,
    pub budgets: Budgets,
    /// The UIDs of objects that are no more.
    pub gone: HashSet<String>,
    /// The workloads that the plan has touched, keyed by the owner's UID.
    pub workloads: BTreeMap<String, Tracked>,
    /// The node ports that the Services of the plan's file request.
    pub node_ports: BTreeMap<i64, Ref>,
    volumes: claims::Volumes,
    /// How long admission has taken for deletions and evictions. None: too long, and it is asked no
    /// more.
    time_on_removals: Option<Duration>,
    effects: Vec<Effect>,
    new_pods: BTreeMap<PodKey, NewPod>,
    pods_made: usize,
    /// What the scheduler has not been told yet.
    changes: Vec<Change>,
    has_simulation: bool,
}

impl Drop for World<'_> {
    fn drop(&mut self) {
        if self.has_simulation {
            self.view
                .advisers
                .tell(Adviser::Scheduler, &scheduler::Question::End);
        }
    }
}

fn is_scheduled_by(object: &Value) -> bool {
    matches!(
        group_and_kind(object),
        (
            "",
            "Pod" | "Node" | "Namespace" | "PersistentVolumeClaim" | "PersistentVolume"
        ) | ("storage.k8s.io", "StorageClass")
    )
}

fn key(pod: &Value) -> PodKey {
    PodKey {
        namespace: meta::namespace(pod).to_owned(),
        name: meta::name(pod).to_owned(),
    }
}

impl<'a> World<'a> {
    pub fn new(view: &'a View) -> World<'a> {
        let (budgets, gone, workloads, effects, new_pods, changes) = Default::default();
        let admission = Admission::new(view);
        World {
            view,
            admission,
            budgets,
            gone,
            workloads,
            node_ports: BTreeMap::new(),
            volumes: Default::default(),
            time_on_removals: Some(Duration::ZERO),
            effects,
            new_pods,
            pods_made: 0,
            changes,
            has_simulation: false,
        }
    }

    /// Reads an object that the action names, with the caller's rights.
    pub fn subject(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Value, StatusError> {
        let kind = self.view.kind(resource)?;
        self.view
            .stored(&kind, namespace, name)?
            .ok_or_else(|| StatusError::not_found(&kind.as_group_resource(), name))
    }

    pub fn is_gone(&self, object: &Value) -> bool {
        self.gone.contains(meta::uid(object))
    }

    /// Records an effect on an object. Check first that the user who asked for the plan may see the
    /// object.
    pub fn report(&mut self, r#type: Type, object: &Value, message: impl Into<String>) {
        self.effects.push(Effect::of(r#type, object, message));
    }

    /// The same for an object of which only the name is at hand.
    pub fn report_ref(&mut self, r#type: Type, object: Ref, message: impl Into<String>) {
        self.effects.push(Effect::new(r#type, object, message));
    }

    /// About a pod, if the caller may read it.
    pub fn report_pod(
        &mut self,
        r#type: Type,
        pod: &Value,
        node: &str,
        message: impl Into<String>,
    ) {
        if self
            .view
            .may_read(PODS, meta::namespace(pod), meta::name(pod))
        {
            let own = self
                .new_pods
                .get(&key(pod))
                .and_then(|new| self.workloads.get(new.owner.as_ref()?));
            let stored = || self.view.workload_of(&Any::from_value(pod));
            let workload = own.map_or_else(stored, |tracked| Ref::of(&tracked.workload.owner));
            let workload = Some(workload).filter(|workload| workload.kind != "Pod");
            self.effects.push(Effect {
                workload,
                node: node.to_owned(),
                ..Effect::of(r#type, pod, message)
            });
        }
    }

    /// Tells the scheduler, if it reads such objects.
    pub fn put(&mut self, object: Value) {
        if is_scheduled_by(&object) {
            self.changes.push(Change::Put(object));
        }
    }

    pub fn remove(&mut self, object: &Value) {
        let Ref {
            kind,
            namespace,
            name,
        } = Ref::of(object);
        self.changes
            .extend(is_scheduled_by(object).then_some(Change::Remove {
                kind,
                namespace,
                name,
            }));
    }

    /// Has the controller of a pod or a ReplicaSet sync it in the next round.
    pub fn track_owner_of(&mut self, object: &Value) -> Option<&mut Tracked> {
        let is_owner_gone =
            meta::controller(object).is_some_and(|owner| self.gone.contains(owner.text("uid")));
        let owner = owner_of(self.view, object).filter(|owner| !self.is_gone(owner));
        // What becomes of another tenant's workload is neither shown nor needed.
        let owner = owner.filter(|owner| {
            self.view.may_list(PODS, meta::namespace(owner))
                && (!is_owner_gone || meta::kind(owner) == "Deployment")
        })?;
        let view = self.view;
        let tracked = self
            .workloads
            .entry(meta::uid(&owner).to_owned())
            .or_insert_with(|| Tracked::read(view, owner));
        tracked.is_due = true;
        Some(tracked)
    }

    pub fn end_pod(&mut self, pod: &Value, end: End, message: &str) {
        self.gone.insert(meta::uid(pod).to_owned());
        self.admission.refund(pod);
        if end != End::Evicted && is_ready(pod) {
            self.budgets.shift(self.view, pod, -1);
        }
        if end != End::Lost {
            self.remove(pod);
        }
        // What a quota has rejected may fit now.
        self.workloads
            .values_mut()
            .for_each(|tracked| tracked.is_due |= tracked.rejection.is_some());
        if let Some(new) = self.new_pods.remove(&key(pod)) {
            if let Some(tracked) = new.owner.and_then(|owner| self.workloads.get_mut(&owner)) {
                tracked.forget(meta::name(pod));
                tracked.preempted += usize::from(end == End::Preempted);
                tracked.is_due = true;
            }
            return;
        }
        let r#type = if end == End::Preempted {
            Type::PodPreempted
        } else {
            Type::PodEnds
        };
        self.report_pod(r#type, pod, node_of(pod), message);
        let now = time::seconds(self.view.now);
        let Some(tracked) = self.track_owner_of(pod) else {
            return self.has_no_workload(pod, end);
        };
        tracked.preempted += usize::from(end == End::Preempted);
        let is_of_job = meta::kind(&tracked.workload.owner) == "Job";
        if end == End::Lost {
            tracked.unreplaced.push(Ref::of(pod));
        } else if !is_of_job || has_ended(pod) {
            return tracked.forget(meta::name(pod));
        }
        // A Job counts it as failed, and a StatefulSet waits for it.
        let Some(known) = tracked.pod(meta::name(pod)) else {
            return;
        };
        meta::set_text(known, "deletionTimestamp", &now);
        let conditions = if end == End::Deleted {
            json!([])
        } else {
            json!([{ "type": "DisruptionTarget", "status": "True" }])
        };
        let phase = if end == End::Lost {
            "Running"
        } else {
            "Failed"
        };
        known.put(
            "status",
            json!({ "phase": phase, "conditions": conditions }),
        );
    }

    fn has_no_workload(&mut self, pod: &Value, end: End) {
        match meta::controller(pod) {
            _ if has_ended(pod) => {}
            None if end != End::Deleted => {
                let r#type = if end == End::Preempted {
                    Type::Warning
                } else {
                    Type::NotReplaced
                };
                self.report_pod(
                    r#type,
                    pod,
                    "",
                    "it has no controller, so it is gone for good",
                )
            }
            Some(owner) if !self.gone.contains(owner.text("uid")) => {
                let owner = Ref::new(owner.text("kind"), "", owner.text("name"));
                self.report_pod(
                    Type::Unforeseen,
                    pod,
                    "",
                    format!("whether the controller of {owner} replaces it"),
                );
            }
            _ => {}
        }
    }

    /// A pod that admission has let in.
    pub fn add_pod(&mut self, mut pod: Value, owner: Option<String>) -> Result<(), StatusError> {
        self.pods_made += 1;
        if !meta::generate_name(&pod).is_empty() {
            let name = format!("{}{NEW}{}", meta::generate_name(&pod), self.pods_made);
            meta::set_text(&mut pod, "name", &name);
        }
        meta::set_text(&mut pod, "uid", &format!("planned-{}", self.pods_made));
        meta::set_text(&mut pod, "creationTimestamp", &time::seconds(self.view.now));
        let lacks = self
            .create_ephemeral_claims(&pod)?
            .or_else(|| self.lack_of(&pod));
        pods::abridge(&mut pod);
        // Here, in its workload, and in the scheduler.
        self.view.memory.take(&pod, 3)?;
        if let Some(tracked) = owner
            .as_ref()
            .and_then(|owner| self.workloads.get_mut(owner))
        {
            tracked.add(pod.clone());
        }
        let has_devices = !pod.sub("spec").items("resourceClaims").is_empty();
        let outcome = has_devices
            .then(|| Outcome::Unknown("the allocation of its ResourceClaims".to_owned()));
        if !has_devices {
            self.put(pod.clone());
        }
        let (key, node) = (key(&pod), node_of(&pod).to_owned());
        self.new_pods.insert(
            key.clone(),
            NewPod {
                pod,
                owner,
                outcome,
                lacks,
            },
        );
        if !node.is_empty() {
            self.take(Decision {
                pod: key,
                outcome: Outcome::Placed {
                    node,
                    equals: 0,
                    victims: Vec::new(),
                },
            });
        }
        Ok(())
    }

    /// Goes round until nobody has anything left to do.
    pub fn settle(&mut self) -> Result<(), StatusError> {
        for _ in 0..MAX_ROUNDS {
            self.reconcile()?;
            self.schedule()?;
            if self.changes.is_empty() && !self.workloads.values().any(|tracked| tracked.is_due) {
                return Ok(());
            }
        }
        Err(StatusError::bad_request(format!(
            "the plan has not come to rest after {MAX_ROUNDS} rounds"
        )))
    }

    fn schedule(&mut self) -> Result<(), StatusError> {
        if self.changes.is_empty() {
            return Ok(());
        }
        let begins = !std::mem::replace(&mut self.has_simulation, true);
        let question = scheduler::Question::Simulate {
            begins,
            changes: std::mem::take(&mut self.changes),
        };
        let decisions: Vec<Decision> = self.view.ask(Adviser::Scheduler, &question, TIMEOUT)?;
        decisions
            .into_iter()
            .for_each(|decision| self.take(decision));
        Ok(())
    }

    fn pod(&self, key: &PodKey) -> Option<Value> {
        self.new_pods
            .get(key)
            .map(|new| new.pod.clone())
            .or_else(|| self.view.outline(PODS, &key.namespace, &key.name))
    }

    fn take(&mut self, Decision { pod: key, outcome }: Decision) {
        if let Outcome::Placed { node, victims, .. } = &outcome {
            let Some(mut pod) = self.pod(&key) else {
                return;
            };
            let is_visible = self.view.may_list(PODS, &key.namespace);
            let reason = if is_visible {
                format!(
                    "to make room for {}",
                    Effect::of(Type::PodStarts, &pod, "").object
                )
            } else {
                String::new()
            };
            for victim in victims {
                let Some(victim) = self.pod(victim) else {
                    continue;
                };
                if let Some(why) = self
                    .rejection_of_deletion(Sender::Scheduler, &victim)
                    .filter(|_| is_visible)
                {
                    self.report_pod(
                        Type::Rejected,
                        &pod,
                        "",
                        format!("it cannot preempt another pod: {why}"),
                    );
                }
                self.end_pod(&victim, End::Preempted, &reason);
            }
            let handler = self.lack_on_node(&pod, node);
            self.new_pods
                .entry(key.clone())
                .and_modify(|new| new.lacks = new.lacks.take().or(handler));
            let now = time::seconds(self.view.now);
            pods::make_ready(&mut pod, node, &now);
            let owner = match self.new_pods.get_mut(&key) {
                Some(NewPod { lacks: Some(_), .. }) => None,
                Some(new) => {
                    new.pod = pod.clone();
                    self.budgets.shift(self.view, &pod, 1);
                    new.owner.clone()
                }
                None => {
                    self.budgets.shift(self.view, &pod, 1);
                    self.report_pod(
                        Type::PodStarts,
                        &pod,
                        self.shown(node),
                        "it is waiting for a node now",
                    );
                    owner_of(self.view, &pod).map(|owner| meta::uid(&owner).to_owned())
                }
            };
            if let Some(tracked) = owner.and_then(|owner| self.workloads.get_mut(&owner)) {
                tracked
                    .pod(&key.name)
                    .into_iter()
                    .for_each(|known| pods::make_ready(known, node, &now));
                tracked.is_due |= tracked.is_rolling;
            }
        }
        if let Some(new) = self.new_pods.get_mut(&key) {
            new.outcome = Some(outcome);
        }
    }

    fn shown<'n>(&self, node: &'n str) -> &'n str {
        if self.view.may_list(NODES, "") {
            node
        } else {
            ""
        }
    }
}
