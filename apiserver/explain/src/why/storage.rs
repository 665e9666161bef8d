//! PersistentVolumeClaims and PersistentVolumes.

use keelson_formats::quantity::Quantity;
use keelson_objects::fencing::FENCE;
use keelson_volumes::standby::{MAX_DATA_LOSS, REQUEST, max_data_loss};
use keelson_volumes::storage::damage::{DATA_LOST, DATA_PRESENT};
use keelson_volumes::storage::{PROVISIONED_BY, PROVISIONER, SELECTED_NODE, directories, sized};
use keelson_volumes::{Summary, image, sharing};

use super::prelude::*;
use super::{nodes, snapshots};

const CLASSES: Resource = ("storage.k8s.io", "storageclasses");
/// Seconds in which a controller that runs reacts, and those that a provisioner may take.
const PROMPT: i64 = 3;
const PROVISIONING: i64 = 20;
/// Seconds within which a volume and a claim count as made for each other.
const TOGETHER: i64 = 300;

pub fn claim(inquiry: &Inquiry, claim: &Claim) -> Finding {
    let (class, volume, phase) = (
        &claim.spec.storage_class_name,
        &claim.spec.volume_name,
        &claim.status.phase,
    );
    let state = format!("is {phase}");
    let missing = match &**phase {
        "Bound" => return bound(inquiry, claim),
        "Lost"
            if is_local(claim) && matches!(inquiry.entry(VOLUMES, "", volume), Lookup::Missing) =>
        {
            Some(VolumeDeleted(volume.clone()).of(claim))
        }
        "Lost" => inquiry.unless_found(VOLUMES, "", volume, claim.to_ref()),
        _ => non_empty(volume).and_then(|volume| inquiry.if_missing(VOLUMES, "", volume, claim)),
    };
    let events = inquiry.events(claim);
    let Some(event) = events.first().filter(|_| missing.is_none()) else {
        return Finding::new(state, missing);
    };
    let mut failures = events
        .iter()
        .filter(|event| event.reason == "ProvisioningFailed");
    let failed = |event: &Event| NoVolume(event.message.clone()).of(claim);
    let problem = match &*event.reason {
        "WaitForFirstConsumer" | "WaitForPodScheduled" => {
            // The provisioner of images says before a node is chosen that no node or no data source
            // will do.
            let early = failures.find(|event| event.source.component == sized::PROVISIONER);
            let early = early
                .filter(|_| claim.annotation(sized::SOURCE_NODE).is_none())
                .map(failed);
            let problem = unscheduled_user(inquiry, claim).or(early);
            return Finding::new(
                "gets its volume when a pod that uses it gets a node",
                problem,
            );
        }
        "ProvisioningFailed" if recorded::lacks_class(&event.message) => {
            inquiry.unless_found(CLASSES, "", class, claim.to_ref())
        }
        "ExternalProvisioning" => failures.next().map(failed).or_else(|| {
            let (age, name) = (
                inquiry.age(event.first),
                claim.annotation(PROVISIONER).unwrap_or("of its class"),
            );
            let cause = NoProvisioner(
                name.into(),
                Age(age),
                matches!(name, directories::PROVISIONER | sized::PROVISIONER),
            );
            (age >= PROMPT).then(|| cause.of(claim).shared(name).advisory(age < PROVISIONING))
        }),
        reason => (event.r#type == "Warning" || reason == "FailedBinding").then(|| failed(event)),
    };
    let problem = problem.map(|problem| problem.involving(Ref::new("StorageClass", "", class)));
    Finding::new(
        state,
        problem.map(|problem| with_misfits(inquiry, claim, problem)),
    )
}

/// Returns true if a built-in provisioner has made the claim's volume.
fn is_local(claim: &Claim) -> bool {
    matches!(
        claim.annotation(PROVISIONER),
        Some(directories::PROVISIONER | sized::PROVISIONER)
    )
}

fn bound(inquiry: &Inquiry, claim: &Claim) -> Finding {
    let name = &claim.spec.volume_name;
    let limit = max_data_loss(claim.annotation(REQUEST), claim.annotation(MAX_DATA_LOSS));
    let problem = other_copy(inquiry, claim)
        .or_else(|| lost_data(inquiry, claim, name))
        .or_else(|| passed_over(inquiry, claim));
    let mut finding = Finding::new("is bound", problem)
        .and(limit.clone().err().map(|why| InvalidStandby(why).of(claim)));
    finding.problems.extend(lost_node(inquiry, name));
    finding.problems.extend(
        finding
            .problems
            .is_empty()
            .then(|| snapshots::of_schedule(inquiry, claim))
            .flatten(),
    );
    if let Some(server) = server_of(inquiry, claim) {
        finding.state += &format!(" and shared from {}", server.name);
    } else if sharing::is_requested(claim.spec.access_modes.iter().map(String::as_str)) {
        finding
            .problems
            .extend(node_of(inquiry, name).map(|node| NotShared(node.to_ref()).of(claim)));
    }
    if let Some((volume, summary)) = claim
        .annotation(REQUEST)
        .and_then(|_| standby(inquiry, claim))
    {
        finding.state += &format!(", with its standby on {summary}");
        if finding.problems.is_empty() && !summary.is_current {
            finding
                .problems
                .push(behind(inquiry, claim, &volume.node, summary));
        } else if finding.problems.is_empty() && matches!(limit, Ok(Some(_))) {
            finding
                .problems
                .extend(summary.unprotected.map(|why| Unprotected(why).of(claim)));
        }
    }
    finding
}

/// Explains a standby that is not current while the volume's own node is well.
fn behind(inquiry: &Inquiry, claim: &Claim, own_node: &str, summary: Summary) -> Problem {
    let why = inquiry
        .events(claim)
        .into_iter()
        .find(|event| event.reason == "StandbyNotUpdated");
    let Some(other) = summary.node.clone() else {
        return NoStandby(summary)
            .of(claim)
            .detail(why.map(|it| Detail::Quote(it.message)));
    };
    let problem = StandbyBehind(summary)
        .of(claim)
        .detail(why.map(|it| Detail::Quote(it.message)));
    match inquiry
        .find::<Node>("", &other)
        .filter(|node| !node.is_ready())
        .and_then(|it| nodes::outage(inquiry, &it))
    {
        Some(outage) => outage.detail(Detail::Effect(problem.message())),
        None => problem
            .involving(Ref::new("Node", "", own_node))
            .involving(Ref::new("Node", "", &other)),
    }
}

fn standby(inquiry: &Inquiry, claim: &Claim) -> Option<(keelson_volumes::Volume, Summary)> {
    let volume = inquiry.get(VOLUMES, "", &claim.spec.volume_name).found()?;
    let summary = Summary::of(
        &volume,
        |name| inquiry.get(NODES, "", name).found(),
        inquiry.now.as_second(),
    )?;
    Some((keelson_volumes::Volume::of_value(&volume), summary))
}

/// Returns a problem if the claim's own copy must not or cannot be used, and another one may take
/// its place.
pub fn other_copy(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    failover(inquiry, claim)
        .or_else(|| outdated(inquiry, claim))
        .or_else(|| removed_node(inquiry, claim))
}

fn removed_node(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    let volume = non_empty(&claim.spec.volume_name)?;
    let node = home_of(inquiry, volume).filter(|node| is_removed(inquiry, node))?;
    Some(VolumeNodeRemoved(volume.into(), node).of(claim))
}

fn outdated(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    let name = non_empty(&claim.spec.volume_name)?;
    let volume = keelson_volumes::Volume::of_value(&inquiry.get(VOLUMES, "", name).found()?);
    match volume.newer_copy() {
        Some(newer) => {
            let cause = match newer.is_other_volume {
                true => LaterVolume,
                false if volume.is_missing() => OnlyCopy,
                false => NewerCopy,
            };
            Some(cause(newer.node.clone(), newer.id.clone().unwrap_or("ID".into())).of(claim))
        }
        None if volume.is_outdated() && !volume.awaits_nodes() => {
            Some(VolumeOutdated(volume.node).of(claim))
        }
        // The outage of the volume's own node matters more.
        None => inquiry
            .find("", &volume.node)
            .filter(|it: &Node| volume.awaits_nodes() && it.is_ready())
            .map(|_| AwaitsNodes.of(claim)),
    }
}

/// Returns a problem if the claim's own node cannot serve it, and its standby has a copy. The
/// standby then stays, even if the claim no longer asks for one.
fn failover(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    let (volume, summary) = standby(inquiry, claim)?;
    if volume.should_follow_standby() {
        // A node that has yet to respond may have more than the standby.
        if volume.awaits_nodes()
            && inquiry
                .find("", &volume.node)
                .is_some_and(|node: Node| node.is_ready())
        {
            return Some(AwaitsNodes.of(claim));
        }
        return Some(StandbyAhead(summary.node?).of(claim));
    }
    if volume.failover.is_some() {
        return Some(FailingOver(summary.node?).of(claim).involving(Ref::new(
            "Node",
            "",
            &volume.node,
        )));
    }
    let is_down = |name: &str| {
        let has_failed = |node: Node| !node.is_ready() || node.annotation(FENCE).is_some();
        is_removed(inquiry, name) || inquiry.find("", name).is_some_and(has_failed)
    };
    let is_needed = volume.fault().is_some() || is_down(&volume.node);
    if volume.is_unconfirmed() {
        let standby = summary.node?;
        let cause = if is_needed && !is_down(&standby) {
            OnlyStandby
        } else {
            StandbyUnconfirmed
        };
        return Some(cause(standby).of(claim));
    }
    // The standby lacks the writes of that copy too, so a failover is not the first choice.
    if volume.newer_copy().is_some() {
        return None;
    }
    let why = summary
        .unprotected
        .clone()
        .filter(|_| is_needed && summary.lag_seconds.is_some())?;
    let holder = volume
        .fault()
        .and_then(|_| node_of(inquiry, &volume.name))
        .map(|node| node.to_ref());
    Some(
        holder
            .into_iter()
            .fold(FailoverWaits(summary, why).of(claim), Problem::involving),
    )
}

pub fn volume(inquiry: &Inquiry, volume: &PersistentVolume) -> Finding {
    let problem = match &*volume.status.phase {
        "Bound" => inquiry
            .find(
                &volume.spec.claim_ref.namespace,
                &volume.spec.claim_ref.name,
            )
            .and_then(|claim| other_copy(inquiry, &claim))
            .or_else(|| lost_data(inquiry, volume, &volume.name))
            .or_else(|| lost_node(inquiry, &volume.name)),
        "Failed" => Some(ReclaimFailed(volume.status.message.clone()).of(volume)),
        _ => is_retained(volume).then(|| Released(volume.spec.claim_ref.name.clone()).of(volume)),
    };
    Finding::new(format!("is {}", volume.status.phase), problem)
}

fn is_retained(volume: &PersistentVolume) -> bool {
    volume.status.phase == "Released" && volume.spec.persistent_volume_reclaim_policy == "Retain"
}

/// Returns the node on whose disk a built-in provisioner has made the volume.
pub fn node_of(inquiry: &Inquiry, volume: &str) -> Option<Node> {
    inquiry.find("", &home_of(inquiry, volume)?)
}

/// Returns the name of that node.
fn home_of(inquiry: &Inquiry, volume: &str) -> Option<String> {
    inquiry
        .find::<PersistentVolume>("", volume)?
        .labels
        .get(directories::NODE)
        .map(|node| node.to_string())
}

/// Returns the node that serves the claim's volume, if that is shared.
pub fn server_of(inquiry: &Inquiry, claim: &Claim) -> Option<Node> {
    inquiry
        .find::<PersistentVolume>("", &claim.spec.volume_name)?
        .annotation(sharing::CLIENTS)?;
    node_of(inquiry, &claim.spec.volume_name)
}

fn is_removed(inquiry: &Inquiry, node: &str) -> bool {
    matches!(inquiry.entry(NODES, "", node), Lookup::Missing)
}

fn lost_node(inquiry: &Inquiry, volume: &str) -> Option<Problem> {
    nodes::outage(
        inquiry,
        &node_of(inquiry, volume).filter(|node| !node.is_ready())?,
    )
}

/// `object` is the volume or its claim, which both get the agent's events.
pub fn lost_data(inquiry: &Inquiry, object: &Meta, volume: &str) -> Option<Problem> {
    let mut events = inquiry.events(object);
    if let Some(failure) = events
        .iter()
        .find(|event| event.reason == "ProvisioningFailed" && !event.source.host.is_empty())
        && inquiry
            .find::<PersistentVolume>("", volume)
            .is_some_and(|it| it.annotation(image::SOURCE).is_some())
    {
        return Some(CopyFailed(failure.message.clone()).of(object));
    }
    events.retain(|event| matches!(&*event.reason, DATA_LOST | DATA_PRESENT));
    // What was reported before the volume came to its present node, or by another one, no longer
    // holds.
    let found = events
        .first()
        .and_then(|_| inquiry.get(VOLUMES, "", volume).found());
    let state = found
        .map(|found| keelson_volumes::Volume::of_value(&found))
        .unwrap_or_default();
    let newest = events.into_iter().find(|event| {
        let is_of_other_node = non_empty(&event.source.host)
            .zip(non_empty(&state.node))
            .is_some_and(|(host, own)| host != own);
        !is_of_other_node
            && event
                .last
                .0
                .zip(state.moves.arrival.as_ref())
                .is_none_or(|(time, arrival)| time >= arrival.at)
    })?;
    let problem = VolumeDataLost(volume.into())
        .of(object)
        .shared(volume)
        .detail(Detail::Quote(newest.message));
    let node = node_of(inquiry, volume).map(|node| node.to_ref());
    (newest.reason == DATA_LOST).then(|| node.into_iter().fold(problem, Problem::involving))
}

/// With `WaitForFirstConsumer` it is the scheduler that has a volume made.
fn unscheduled_user(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    let pod = users(inquiry, claim).find(|pod| inquiry.age(pod.created) >= PROMPT)?;
    claim
        .annotation(SELECTED_NODE)
        .is_none()
        .then(|| SchedulerSkipped(pod.to_ref()).of(claim))
}

/// Returns the pods that use a claim and have a node.
pub fn users(inquiry: &Inquiry, claim: &Meta) -> impl Iterator<Item = Pod> {
    let pods = inquiry.mentioning::<Pod>(&claim.namespace, &claim.name);
    pods.filter(|pod| !pod.spec.node_name.is_empty() && pod.claims().contains(&claim.name))
}

/// Finds a volume without a class that was made along with a claim, which got the default class and
/// with it a new volume.
pub fn passed_over(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    let (class, managers) = (
        non_empty(&claim.spec.storage_class_name).filter(|_| inquiry.is_direct())?,
        claim.managers(),
    );
    if managers.is_empty()
        || managers
            .iter()
            .any(|it| it.fields_v1.pointer("/f:spec/f:storageClassName").is_some())
    {
        return None;
    }
    let words = claim
        .name
        .split('-')
        .filter(|word| !["pv", "pvc", "volume", "claim"].contains(word));
    let volume = inquiry
        .mentioning::<PersistentVolume>("", r#""phase":"Available""#)
        .find(|volume| {
            let has_word = words
                .clone()
                .any(|word| volume.name.split('-').any(|own| own == word));
            let is_alike =
                has_word || volume.spec.capacity.storage == claim.spec.resources.requests.storage;
            let is_as_old =
                (inquiry.age(volume.created) - inquiry.age(claim.created)).abs() <= TOGETHER;
            is_alike && is_as_old && misfit(volume, claim, "").is_none()
        })?;
    Some(DefaultClass(class.into(), volume.to_ref()).of(claim))
}

/// Adds the volumes that may have been meant for a claim. One that it names, or the only one of its
/// class, is the cause.
fn with_misfits(inquiry: &Inquiry, claim: &Claim, mut problem: Problem) -> Problem {
    let class = &claim.spec.storage_class_name;
    let [mut named, mut of_class, mut others]: [Vec<Problem>; 3] = Default::default();
    for volume in inquiry
        .all::<PersistentVolume>("")
        .filter(|volume| volume.status.phase != "Bound")
    {
        let is_reserved = volume.spec.claim_ref.name == claim.name
            && volume.spec.claim_ref.namespace == claim.namespace;
        let group = match volume.annotation(PROVISIONED_BY) {
            _ if is_reserved || volume.name == claim.spec.volume_name => &mut named,
            None if volume.spec.storage_class_name == *class => &mut of_class,
            _ => &mut others,
        };
        group.extend(
            misfit(&volume, claim, class).map(|cause| cause.of(claim).involving(volume.to_ref())),
        );
    }
    let closest = if named.is_empty() {
        &mut of_class
    } else {
        &mut named
    };
    if closest.len() == 1 {
        problem = closest.remove(0).detail(Detail::Symptom(problem.message()));
    }
    problem.details.extend(
        [named, of_class, others]
            .iter()
            .flatten()
            .take(5)
            .map(|it| Detail::Quote(it.message())),
    );
    problem
}

/// Returns why a volume that is not in use would not do for the claim if that had this class.
fn misfit(volume: &PersistentVolume, claim: &Claim, class: &str) -> Option<StorageCause> {
    let (this, own, wanted) = (volume.to_ref(), &volume.spec, &claim.spec);
    let (capacity, request) = (&own.capacity.storage, &wanted.resources.requests.storage);
    Some(if own.storage_class_name != class {
        OtherClass(this, own.storage_class_name.clone(), class.into())
    } else if is_retained(volume) {
        StillReleased(this, own.claim_ref.name.clone())
    } else if capacity.parse::<Quantity>().ok() < request.parse().ok() {
        TooSmall(this, capacity.clone(), request.clone())
    } else if wanted
        .access_modes
        .iter()
        .any(|mode| !own.access_modes.contains(mode))
    {
        OtherAccess(this, own.access_modes.iter().collect())
    } else if own.volume_mode != wanted.volume_mode {
        OtherMode(this, own.volume_mode.clone())
    } else if !wanted.selector.parse().matches(&volume.labels) {
        OtherLabels(this)
    } else {
        Reserved(this, non_empty(&own.claim_ref.name)?.into())
    })
}
