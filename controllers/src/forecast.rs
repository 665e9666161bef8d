//! Replies to the API server's questions for `keelson plan`: the controllers' own planners, run on
//! the objects of the question.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ReplicationController, Taint};
use keelson_client::Object;
use keelson_client::codecs::from_value;
use keelson_client::questions::Reply;
use keelson_questions::controllers::{Question, Step, Workload};
use serde::de::DeserializeOwned;
use serde_json::{Result, Value, json};

use crate::cluster::garbage::decide::{Decision, Owner, Policy, decide};
use crate::cluster::garbage::graph::Graph;
use crate::cluster::garbage::identity::Observed;
use crate::cluster::nodelifecycle::eviction::{self, Stay};
use crate::framework::dynamic::ResourceType;
use crate::objects::{Pod, meta};
use crate::workloads::deployment::{self, rollout};
use crate::workloads::podcontrol::{self, NewPod};
use crate::workloads::replicaset::plan::Change;
use crate::workloads::replicaset::{self, Replicated, rank};
use crate::workloads::{daemonset, job, revisions, statefulset};

/// A plan does not wait: planners are told a time at which every `minReadySeconds` has passed.
const LATER: SignedDuration = SignedDuration::from_hours(24);

pub fn reply(question: Question) -> Reply {
    let reply = match question {
        Question::Reconcile(workloads) => workloads
            .into_iter()
            .map(step)
            .collect::<Result<Vec<_>>>()
            .map(|it| json!(it)),
        Question::Tolerate { pods, taints } => tolerate(pods, taints).map(|it| json!(it)),
        Question::Collect { objects, deleted } => collect(objects, deleted).map(|it| json!(it)),
    };
    reply.map_err(|error| format!("it cannot read an object: {error}"))
}

fn typed<Kind: DeserializeOwned>(objects: Vec<Value>) -> Result<Vec<Arc<Kind>>> {
    objects
        .into_iter()
        .map(|object| from_value(object).map(Arc::new))
        .collect()
}

fn name(pod: &Arc<Pod>) -> String {
    meta::name(&pod.metadata).to_owned()
}

/// The first of the new pods. The API server asks again for the rest.
fn batch(pods: impl IntoIterator<Item = impl Borrow<NewPod>>) -> Vec<Value> {
    let mut pods = pods.into_iter().peekable();
    let burst = pods
        .peek()
        .map_or(0, |first| podcontrol::burst_of(first.borrow()));
    pods.take(burst).map(|pod| json!(pod.borrow())).collect()
}

fn step(
    Workload {
        owner,
        parts,
        pods,
        nodes,
    }: Workload,
) -> Result<Step> {
    let (pods, later) = (typed::<Pod>(pods)?, Timestamp::now() + LATER);
    let mut step = Step::default();
    let history = |parts| {
        let mut history = typed::<ControllerRevision>(parts)?;
        history.sort_by_key(|revision| revision.revision);
        Result::Ok(history)
    };
    match owner["kind"].as_str().unwrap_or_default() {
        "Deployment" => roll_out(&from_value(owner)?, typed(parts)?, &pods, later, &mut step),
        "ReplicaSet" => replicate(
            &from_value::<ReplicaSet>(owner)?,
            &pods,
            &pods,
            later,
            &mut step,
        ),
        "ReplicationController" => replicate(
            &from_value::<ReplicationController>(owner)?,
            &pods,
            &pods,
            later,
            &mut step,
        ),
        "StatefulSet" => keep_order(
            &from_value(owner)?,
            &history(parts)?,
            &pods,
            later,
            &mut step,
        ),
        "Job" => run(&from_value(owner)?, &pods, &mut step),
        "DaemonSet" => {
            let (set, nodes): (DaemonSet, _) = (from_value(owner)?, typed(nodes)?);
            let spec = &set.spec;
            let update = revisions::foreseen(&set, &spec.template, &history(parts)?);
            let hash = meta::label(&update.metadata, revisions::OF_POD).unwrap_or_default();
            let plan = daemonset::plan::plan(&daemonset::view::View::new(
                spec, &pods, &nodes, hash, later,
            ));
            step.create.extend(batch(
                plan.create
                    .iter()
                    .map(|node| daemonset::node::pod(&set, &spec.template, hash, node)),
            ));
            step.delete.extend(
                plan.delete
                    .iter()
                    .chain(plan.ended.iter().map(|(pod, _)| pod))
                    .map(name),
            );
        }
        _ => {}
    }
    Ok(step)
}

fn roll_out(
    owner: &Deployment,
    mut sets: Vec<Arc<ReplicaSet>>,
    pods: &[Arc<Pod>],
    now: Timestamp,
    step: &mut Step,
) {
    let mut by_set: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in pods {
        let controller = meta::controller_of(&pod.metadata);
        by_set
            .entry(controller.map(|it| it.uid.clone()).unwrap_or_default())
            .or_default()
            .push(pod.clone());
    }
    let pods_of = |set: &ReplicaSet| {
        by_set
            .get(meta::uid(&set.metadata))
            .map_or(&[][..], Vec::as_slice)
    };
    for set in &mut sets {
        let status = replicaset::plan::status(set, pods_of(set), None, now);
        Arc::make_mut(set).status = Some(status);
    }
    let mut has_changed = false;
    for step in deployment::plan::plan(owner, &sets, &by_set, now).steps {
        let (rollout::Step::Create(mut set)
        | rollout::Step::Change {
            decided: mut set, ..
        }) = step
        else {
            continue;
        };
        let metadata = &mut Arc::make_mut(&mut set).metadata;
        metadata.uid = metadata
            .uid
            .take()
            .or_else(|| Some(format!("planned-{}", meta::name(metadata))));
        metadata
            .creation_timestamp
            .get_or_insert_with(|| meta::time(now));
        sets.retain(|other| other.metadata.name != set.metadata.name);
        sets.push(set);
        has_changed = true;
    }
    sets.iter()
        .for_each(|set| replicate(set.as_ref(), pods_of(set), pods, now, step));
    step.parts = has_changed.then(|| sets.iter().map(|set| json!(set)).collect());
}

fn replicate(
    owner: &(impl Replicated + Object),
    pods: &[Arc<Pod>],
    related: &[Arc<Pod>],
    now: Timestamp,
    step: &mut Step,
) {
    let set = owner.as_set();
    let Some(template) = set.spec.template.as_ref() else {
        return;
    };
    match replicaset::plan::plan(&set, pods, &rank::colocated(related), now) {
        Some(Change::Create(count)) => step.create.extend(batch(std::iter::repeat_n(
            &podcontrol::new_pod(template, owner),
            count,
        ))),
        Some(Change::Delete(surplus)) => step.delete.extend(surplus.iter().map(name)),
        None => {}
    }
}

fn keep_order(
    set: &StatefulSet,
    history: &[Arc<ControllerRevision>],
    pods: &[Arc<Pod>],
    now: Timestamp,
    step: &mut Step,
) {
    use statefulset::plan::{Step, View, plan};
    let spec = &set.spec;
    let update = revisions::foreseen(set, &spec.template, history);
    let current = set
        .status
        .as_ref()
        .and_then(|status| status.current_revision.as_ref());
    let current = history
        .iter()
        .find(|revision| revision.metadata.name.as_ref() == current)
        .unwrap_or(&update);
    for planned in plan(&View {
        set,
        spec,
        pods,
        current,
        update: &update,
        now,
    })
    .steps
    {
        match planned {
            Step::Create { ordinal, pod } => {
                step.create.extend(
                    statefulset::storage::claims(set, ordinal)
                        .iter()
                        .map(|claim| json!(claim)),
                );
                step.create.push(json!(pod));
            }
            Step::Delete { pod, .. } => step.delete.push(name(&pod)),
            Step::Update(_) => {}
        }
    }
}

fn run(owner: &Job, pods: &[Arc<Pod>], step: &mut Step) {
    let Some(spec) = &owner.spec else { return };
    let view = job::facts::View {
        job: owner,
        spec,
        pods,
        released: &HashSet::new(),
        backoff: None,
        now: Timestamp::now(),
    };
    let facts = job::facts::gather(&view);
    if let Some(end) = job::plan::end(&view, &facts) {
        step.delete.extend(facts.active.iter().map(name));
        step.failure = (!end.succeeded).then_some(end.message);
        return;
    }
    match job::plan::order(&view, &facts) {
        job::plan::Order::Create(new) => step.create.extend(batch(new)),
        job::plan::Order::Delete(surplus) => step.delete.extend(surplus.iter().map(name)),
        job::plan::Order::None | job::plan::Order::Wait(_) => {}
    }
}

fn tolerate(pods: Vec<Value>, taints: Value) -> Result<Vec<Option<u64>>> {
    let taints: Vec<Taint> = from_value(taints)?;
    let seconds = |pod: &Arc<Pod>| match eviction::evaluate(pod, &taints) {
        Stay::ForEver => None,
        Stay::For(time) => Some(time.as_secs()),
        Stay::Not => Some(0),
    };
    Ok(typed(pods)?.iter().map(seconds).collect())
}

/// As after a deletion in the background, which is kubectl's. The decision needs neither an
/// object's kind nor the graph for that.
fn collect(objects: Vec<Value>, deleted: Vec<String>) -> Result<Vec<String>> {
    let [group, version, resource, kind] = std::array::from_fn(|_| String::new());
    let kind = Arc::new(ResourceType {
        group,
        version,
        resource,
        kind,
        namespaced: true,
        verbs: Vec::new(),
    });
    let mut staying: Vec<Observed> = typed(objects)?
        .into_iter()
        .map(|record| Observed {
            kind: kind.clone(),
            record,
        })
        .collect();
    let (graph, mut absent, mut collected) = (
        Graph::default(),
        HashSet::<String>::from_iter(deleted),
        Vec::new(),
    );
    loop {
        let before = staying.len();
        staying.retain(|object| {
            let found = |uid: &String| {
                if absent.contains(uid) {
                    Owner::Absent
                } else {
                    Owner::Present
                }
            };
            let owners: Vec<Owner> = object
                .owners
                .iter()
                .map(|owner| found(&owner.uid))
                .collect();
            let Decision::Delete(policy) = decide(&graph, object, &owners) else {
                return true;
            };
            absent.extend((policy != Policy::Orphan).then(|| object.uid.to_string()));
            collected.push(object.uid.to_string());
            false
        });
        if staying.len() == before {
            return Ok(collected);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_another_owner_is_not_collected() {
        let object = |uid: &str, owners: &[&str]| {
            let owners = owners.iter().map(
                |uid| json!({"apiVersion": "v1", "kind": "ConfigMap", "name": uid, "uid": uid}),
            );
            json!({"metadata": {"name": uid, "uid": uid, "ownerReferences": owners.collect::<Vec<_>>()}})
        };
        let objects = vec![
            object("grandchild", &["child"]),
            object("child", &["root"]),
            object("shared", &["root", "other"]),
        ];
        assert_eq!(
            collect(objects, vec!["root".to_owned()]).expect("readable"),
            ["child", "grandchild"]
        );
    }
}
