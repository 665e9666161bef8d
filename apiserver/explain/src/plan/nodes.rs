//! `plan drain` and `plan lose`.

use std::collections::{HashMap, HashSet};

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::request::{Body, Request};
use apiserver_registry::Verb;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::selector::label;
use keelson_objects::status::StatusError;
use keelson_objects::{fencing, meta};
use keelson_questions::controllers::Question;
use keelson_volumes::moves;
use serde::Deserialize;
use serde_json::{Value, json};

use super::effects::Type;
use super::losses::{report_ephemeral_claims, report_scratch};
use super::workloads::owner_of;
use super::world::{End, TIMEOUT, World};
use super::{quorum, webhooks};
use crate::advisers::Adviser;
use crate::model::{Claim, Object as _, Pod, Volume};
use crate::objects::{
    NODES, PODS, Ref, VOLUMES, condition_if, duration, has_ended, is_leaving, is_ready, mentions,
    node_of,
};
use crate::view::{Sender, parsed};

/// Returns the node's pods that would have to move elsewhere. They may be in any namespace, so the
/// caller must be allowed to list all pods.
pub fn residents(world: &World, node: &Value) -> Result<Vec<Value>, StatusError> {
    world.view.require(RequestInfo::list(PODS.0, PODS.1, ""))?;
    let mut pods = world
        .view
        .memory
        .keep(parsed(&world.view.pods_on(meta::name(node))));
    pods.retain(|pod| !has_ended(pod) && !is_leaving(pod));
    Ok(pods)
}

pub fn belongs_to_node(pod: &Value) -> bool {
    meta::controller(pod).is_some_and(|owner| matches!(owner.text("kind"), "DaemonSet" | "Node"))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Drain {
    node: String,
    #[serde(default)]
    surge: bool,
    #[serde(default)]
    pod_selector: String,
}

/// As `kubectl drain --ignore-daemonsets`, which repeats evictions until they succeed.
pub fn drain(
    world: &mut World,
    Drain {
        node,
        surge: surges,
        pod_selector,
    }: Drain,
) -> Result<(), StatusError> {
    let selector =
        label::parse(&pod_selector).map_err(|error| StatusError::bad_request(error.to_string()))?;
    let mut node = world.subject(NODES, "", &node)?;
    let selected = residents(world, &node)?
        .into_iter()
        .filter(|pod| selector.matches(pod));
    let (own, mut waiting): (Vec<_>, Vec<_>) = selected.partition(belongs_to_node);
    if let Err(rejection) = cordon(world, &node) {
        world.report(
            Type::Rejected,
            &node,
            format!("it is not cordoned: {rejection}"),
        );
        return Ok(());
    }
    own.iter()
        .for_each(|pod| world.report_pod(Type::Stays, pod, node_of(pod), "it belongs to the node"));
    waiting = admitted_evictions(world, &node, waiting);
    move_volumes(world, &node, &waiting, surges);
    node.object("spec").put("unschedulable", true);
    world.put(node);
    waiting = replace_first(world, waiting, surges)?;
    loop {
        let (before, mut blocked) = (waiting.len(), Vec::new());
        for pod in waiting {
            match world.budgets.evict(world.view, &pod) {
                Ok(()) => {
                    world.end_pod(&pod, End::Evicted, "it is evicted");
                    report_scratch(world, &pod);
                    report_ephemeral_claims(world, &pod);
                    report_unconfirmed(world, &pod);
                }
                Err(why) => blocked.push((pod, why.message)),
            }
        }
        if blocked.len() == before {
            blocked.into_iter().for_each(|(pod, why)| {
                world.report_pod(Type::BudgetBlocks, &pod, node_of(&pod), why)
            });
            return Ok(());
        }
        world.settle()?;
        waiting = blocked
            .into_iter()
            .map(|(pod, _)| pod)
            .filter(|pod| !world.is_gone(pod))
            .collect();
    }
}

/// Frees the pods' local volumes from the node, so that the scheduler places the pods as it does
/// for a move. `keelson node drain` moves all of them, and `kubectl drain` those for which an
/// annotation asks.
fn move_volumes(world: &mut World, node: &Value, pods: &[Value], moves_all: bool) {
    let mut moved = HashSet::new();
    for pod in pods
        .iter()
        .filter(|pod| moves_all || moves::is_wanted_on_drain(pod, node))
    {
        for name in Pod::from_value(pod)
            .spec
            .volumes
            .iter()
            .filter_map(Volume::claim)
        {
            let Some(claim) = world.view.find::<Claim>(meta::namespace(pod), name) else {
                continue;
            };
            let Some(mut volume) = world.view.get(VOLUMES, "", &claim.spec.volume_name).found()
            else {
                continue;
            };
            let can_move = moves::is_directory_on(&volume, meta::name(node))
                && meta::annotation(node, moves::CAPABLE).is_some();
            if can_move && moved.insert(meta::name(&volume).to_owned()) {
                let message = format!(
                    "the data of {} moves to the node that takes its pod, if one does",
                    claim.to_ref()
                );
                world.report(Type::Changed, &volume, message);
                volume.object("spec").remove_field("nodeAffinity");
                world.put(volume);
            }
        }
    }
}

/// A dry run, for a caller who may cordon the node.
fn cordon(world: &World, node: &Value) -> Result<(), StatusError> {
    let mut request = Request::own(Verb::Patch, &world.view.kind(NODES)?, "", meta::name(node));
    let bytes = json!({ "spec": { "unschedulable": true } })
        .to_string()
        .into();
    request.body = Body {
        bytes,
        content_type: "application/merge-patch+json".to_owned(),
    };
    if node.sub("spec").flag("unschedulable") == Some(true)
        || world.view.require(request.info()).is_err()
    {
        return Ok(());
    }
    world
        .view
        .dry_run(Default::default(), Sender::Caller, request)
        .map(drop)
}

/// The pods whose eviction admission does not refuse.
fn admitted_evictions(world: &mut World, node: &Value, mut pods: Vec<Value>) -> Vec<Value> {
    let mut is_complete = true;
    pods.retain(|pod| {
        let of_pod = RequestInfo::get(PODS.0, PODS.1, meta::namespace(pod), meta::name(pod));
        let may_evict = world
            .view
            .require(RequestInfo {
                verb: "create",
                subresource: "eviction",
                ..of_pod
            })
            .is_ok();
        is_complete &= may_evict;
        let rejection = may_evict
            .then(|| world.rejection_of_eviction(pod))
            .flatten();
        rejection
            .map(|why| world.report_pod(Type::Rejected, pod, node_of(pod), why))
            .is_none()
    });
    if !is_complete {
        let message = "whether admission lets its pods be evicted, since you may not evict them";
        world.report(Type::Unforeseen, node, message);
    }
    pods
}

/// Reports that a deleted pod stays Terminating if its node does not respond: only the node can
/// confirm that the pod has stopped.
pub fn report_unconfirmed(world: &mut World, pod: &Value) {
    let is_silent = |node: Value| condition_if(&node, "Ready", "Unknown").is_some();
    if !has_ended(pod)
        && world
            .outline(NODES, &Ref::new("Node", "", node_of(pod)))
            .is_some_and(is_silent)
    {
        let message = "its node does not respond, and cannot confirm that it has stopped";
        world.report_pod(Type::StaysTerminating, pod, "", message);
    }
}

/// Has replacements started for the pods whose eviction waits for one. Returns the pods that may be
/// evicted then.
fn replace_first(
    world: &mut World,
    pods: Vec<Value>,
    is_requested: bool,
) -> Result<Vec<Value>, StatusError> {
    let waits = |pod: &Value| is_ready(pod) && world.view.surges(pod, is_requested);
    let (surging, mut free): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(waits);
    if surging.is_empty() {
        return Ok(free);
    }
    for pod in &surging {
        // Its ReplicaSet no longer counts it, while scheduler and quotas still do.
        if let Some(tracked) = world.track_owner_of(pod) {
            tracked.forget(meta::name(pod));
        }
    }
    world.settle()?;
    let mut lacking: HashMap<String, i64> = HashMap::new();
    for pod in surging {
        let owner = owner_of(world.view, &pod).unwrap_or_default();
        let own = world
            .workloads
            .get(meta::uid(&owner))
            .map_or(&[][..], |tracked| &tracked.workload.pods[..]);
        let ready = own.iter().filter(|other| is_ready(other)).count() as i64;
        let wanted = owner.sub("spec").int("replicas").unwrap_or(1);
        let lacks = lacking
            .entry(meta::uid(&owner).to_owned())
            .or_insert(wanted - ready);
        if *lacks > 0 && !world.is_gone(&pod) {
            *lacks -= 1;
            world.report_pod(
                Type::NotReplaced,
                &pod,
                node_of(&pod),
                "its eviction waits until a replacement is ready",
            );
        } else {
            free.push(pod);
        }
    }
    free.retain(|pod| !world.is_gone(pod));
    Ok(free)
}

/// The node stops reporting, and does not come back.
pub fn lose(world: &mut World, name: &str) -> Result<(), StatusError> {
    let mut node = world.subject(NODES, "", name)?;
    let (own, pods): (Vec<_>, Vec<_>) = residents(world, &node)?
        .into_iter()
        .partition(belongs_to_node);
    own.iter().for_each(|pod| {
        world.report_pod(
            Type::Stays,
            pod,
            node_of(pod),
            "it belongs to the node, and is down",
        )
    });
    report_losses(world, &node);
    if let Some(why) = quorum::loss(world.view, &node) {
        let message = format!(
            "{why}. Pods on other nodes go on running unless they have fast failover, but the API stops, and no pod is started or moved"
        );
        world.report(Type::ControlPlaneLost, &node, message);
        for pod in &pods {
            let message = "it is down, and no control plane is left to replace it";
            world.report_pod(Type::NotReplaced, pod, node_of(pod), message);
            report_scratch(world, pod);
        }
        return Ok(());
    }
    let mut taints = node.sub("spec").items("taints").to_vec();
    taints.extend(
        ["NoSchedule", "NoExecute"]
            .map(|effect| json!({ "key": "node.kubernetes.io/unreachable", "effect": effect })),
    );
    let question = Question::Tolerate {
        pods: pods.clone(),
        taints: taints.clone().into(),
    };
    let stays: Vec<Option<i64>> = world.view.ask(Adviser::Controllers, &question, TIMEOUT)?;
    for (pod, stay) in pods.iter().zip(stays) {
        if let Some(why) = stay.and_then(|_| world.rejection_of_deletion(Sender::Controller, pod)) {
            world.report_pod(
                Type::NotReplaced,
                pod,
                node_of(pod),
                format!("it is down, and is not deleted: {why}"),
            );
        } else if condition_if(pod, fencing::CONDITION, "True").is_some() {
            world.end_pod(
                pod,
                End::Deleted,
                "it is down at once, and deleted when its node's lease has expired",
            );
            report_scratch(world, pod);
        } else if let Some(delay) = stay.map(duration) {
            let message = format!(
                "it is down at once, and given up {delay} after the node is found unreachable"
            );
            world.end_pod(pod, End::Lost, &message);
            report_scratch(world, pod);
        } else {
            world.report_pod(
                Type::NotReplaced,
                pod,
                node_of(pod),
                "it tolerates an unreachable node for ever",
            );
        }
    }
    webhooks::report_losses(world);
    node.object("spec").put("taints", taints);
    world.put(node);
    Ok(())
}

/// The volumes that go with a machine.
pub fn report_losses(world: &mut World, node: &Value) {
    let (name, host) = (
        meta::name(node),
        meta::label(node, "kubernetes.io/hostname").unwrap_or_default(),
    );
    let mut volumes = world.view.entries(VOLUMES, "");
    volumes.retain(|volume| mentions(volume, name) || (!host.is_empty() && mentions(volume, host)));
    for volume in parsed(&volumes) {
        if super::standbys::report_loss(world, &volume, name) {
            continue;
        }
        let is_shared = meta::annotation(&volume, keelson_volumes::sharing::CLIENTS).is_some();
        let term = match volume
            .at(&["spec", "nodeAffinity", "required"])
            .items("nodeSelectorTerms")
        {
            [term] => term,
            [own, _] if is_shared => own,
            _ => continue,
        };
        let mut requirements = term
            .items("matchExpressions")
            .iter()
            .chain(term.items("matchFields"));
        if requirements.any(|it| {
            it.text("operator") == "In" && [json!([name]), json!([host])].contains(it.sub("values"))
        }) {
            let claim = volume.sub("spec").sub("claimRef");
            let mut message = "it is on this node only".to_owned();
            if claim.is_object() {
                message += &format!(
                    ", and is that of claim {}/{}",
                    claim.text("namespace"),
                    claim.text("name")
                );
            }
            world.report(Type::DataLost, &volume, message);
        }
    }
}
