//! `plan delete`: as `kubectl delete`, with dependents collected in the background.

use std::collections::{BTreeSet, HashMap, HashSet};

use apiserver_auth::request_info::RequestInfo;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_questions::controllers::Question;
use keelson_volumes::storage::{CLAIM_PROTECTION, VOLUME_PROTECTION, directories, loss, snapshots};
use serde::Deserialize;
use serde_json::{Value, json};

use super::effects::Type;
use super::losses::{report_scratch, report_snapshot, report_snapshot_data, report_volume};
use super::world::{End, TIMEOUT, World};
use super::{configuration, nodes, pods, webhooks};
use crate::advisers::Adviser;
use crate::objects::{
    CLAIMS, EVENTS, NAMESPACES, Ref, condition_if, group_and_kind, has_ended, listed, node_of,
    phase,
};
use crate::view::{Sealed, Sender, View, parsed};

const MAX_OBJECTS: usize = 50_000;
/// The cluster's own controllers remove them.
const OWN_FINALIZERS: [&str; 8] = [
    CLAIM_PROTECTION,
    VOLUME_PROTECTION,
    "batch.kubernetes.io/job-tracking",
    "customresourcecleanup.apiextensions.k8s.io",
    directories::FINALIZER,
    snapshots::FINALIZER,
    "foregroundDeletion",
    "orphan",
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Delete {
    group: String,
    resource: String,
    namespace: String,
    name: String,
    /// These objects are deleted by the same command. Only their four fields above are read.
    pub others: Vec<Delete>,
    orphan: bool,
    ignore_not_found: bool,
}

/// All objects are marked as gone before any is reported, so that a pod which goes too holds no
/// claim and is not replaced.
pub fn delete(world: &mut World, options: Delete) -> Result<(), StatusError> {
    let (view, mut deleted, mut refused) = (world.view, Vec::new(), Vec::new());
    // `messages` says why each object is deleted, keyed by UID. An object that stays Terminating
    // has None.
    let (mut messages, mut named) = (HashMap::new(), Vec::new());
    for Delete {
        group,
        resource,
        namespace,
        name,
        ..
    } in [&options].into_iter().chain(&options.others)
    {
        let object = match world.subject((group, resource), namespace, name) {
            Err(error) if options.ignore_not_found && error.is_not_found() => continue,
            found => found?,
        };
        if messages.contains_key(meta::uid(&object)) || !is_admitted(world, &object) {
            continue;
        }
        view.memory.take(&object, 2)?;
        deleted.push(object.clone());
        let (refused_before, with) = (refused.len(), Some(format!("with {}", Ref::of(&object))));
        for content in contents(world, &object)? {
            messages
                .entry(meta::uid(&content).to_owned())
                .or_insert(with.clone());
            match world.rejection_of_deletion(Sender::Controller, &content) {
                Some(why) => refused.push((content, why)),
                None => deleted.push(content),
            }
        }
        let hindrance = hindrance(view, &object, refused.len() > refused_before);
        messages.insert(
            meta::uid(&object).to_owned(),
            hindrance.is_none().then(String::new),
        );
        hindrance
            .iter()
            .for_each(|why| world.report(Type::StaysTerminating, &object, why));
        named.push(object);
    }
    let Some(first) = named.first() else {
        return Ok(());
    };
    if !options.orphan {
        deleted.extend(collected(world, &named, &deleted, &mut refused)?);
    }
    report_rejections(world, first, refused);
    deleted.retain(|object| world.gone.insert(meta::uid(object).to_owned()));
    named
        .iter()
        .filter(|object| meta::kind(object) != "Pod")
        .for_each(|object| tell_owner(world, object));
    for object in &deleted {
        let message = messages
            .get(meta::uid(object))
            .map_or(Some("by the garbage collector"), Option::as_deref);
        message
            .into_iter()
            .for_each(|message| remove(world, object, message));
    }
    webhooks::report_losses(world);
    Ok(())
}

/// Returns what a controller deletes with the object, although it has no ownerReference to it.
fn contents(world: &mut World, object: &Value) -> Result<Vec<Value>, StatusError> {
    let view = world.view;
    let content = match group_and_kind(object) {
        ("", "Node") => {
            return nodes::residents(world, object)
                .inspect(|_| nodes::report_losses(world, object));
        }
        ("", "Namespace") => everything(view, meta::name(object)),
        ("apiextensions.k8s.io", "CustomResourceDefinition") => view.sealed(
            (
                object.sub("spec").text("group"),
                object.at(&["spec", "names"]).text("plural"),
            ),
            "",
        ),
        _ => Vec::new(),
    };
    Ok(view.memory.keep(
        within_limit(&content)?
            .iter()
            .filter_map(|sealed| view.open(sealed))
            .map(abridged),
    ))
}

fn tell_owner(world: &mut World, object: &Value) {
    if let Some(tracked) = (meta::kind(object) == "ReplicaSet")
        .then(|| world.track_owner_of(object))
        .flatten()
    {
        tracked
            .workload
            .parts
            .retain(|set| meta::uid(set) != meta::uid(object));
    } else if let Some(owner) =
        meta::controller(object).filter(|owner| !world.gone.contains(owner.text("uid")))
    {
        let owner = Ref::new(owner.text("kind"), "", owner.text("name"));
        world.report(
            Type::Unforeseen,
            object,
            format!("whether the controller of {owner} creates it again"),
        );
    }
}

/// Returns true unless admission rejects the deletion. A caller who may not delete the object skips
/// the check, and so still learns what the deletion would take along.
fn is_admitted(world: &mut World, object: &Value) -> bool {
    let (this, Some(kind)) = (Ref::of(object), world.view.kind_of(object)) else {
        return true;
    };
    let access = RequestInfo {
        verb: "delete",
        ..RequestInfo::get(&kind.group, &kind.resource, &this.namespace, &this.name)
    };
    if world.view.require(access).is_err() {
        let message = "whether admission lets it be deleted, since you may not delete it";
        world.report_ref(Type::Unforeseen, this, message);
        return true;
    }
    let Some(why) = world.rejection_of_deletion(Sender::Caller, object) else {
        return true;
    };
    world.report_ref(Type::Rejected, this, why);
    false
}

/// Why a Namespace or a CustomResourceDefinition is never emptied.
fn hindrance(view: &View, object: &Value, has_rejections: bool) -> Option<String> {
    match group_and_kind(object) {
        ("", "Node") => None,
        _ if has_rejections => Some("admission keeps some of its objects".to_owned()),
        ("", "Namespace") => {
            let services = view.entries_if_allowed(("apiregistration.k8s.io", "apiservices"), "");
            let is_down = |it: &Value| condition_if(it, "Available", "False").is_some();
            let down = listed(parsed(&services).filter(is_down).map(|it| Ref::of(&it)));
            (!down.is_empty()).then(|| {
                format!("its objects of {down} cannot be listed, since that is not available")
            })
        }
        _ => None,
    }
}

fn report_rejections(world: &mut World, deleted: &Value, refused: Vec<(Value, String)>) {
    let (visible, hidden): (Vec<_>, Vec<_>) = refused
        .into_iter()
        .partition(|(it, _)| is_visible(world.view, it));
    visible
        .into_iter()
        .for_each(|(object, why)| world.report(Type::Rejected, &object, why));
    hidden
        .into_iter()
        .take(1)
        .for_each(|(_, why)| world.report(Type::Rejected, deleted, why));
}

fn is_visible(view: &View, object: &Value) -> bool {
    let (group, kind) = group_and_kind(object);
    let kind = view.kind_named(group, kind);
    kind.is_some_and(|kind| {
        view.may_read(
            (group, &kind.resource),
            meta::namespace(object),
            meta::name(object),
        )
    })
}

fn within_limit<Item>(items: &[Item]) -> Result<&[Item], StatusError> {
    let too_many = || {
        StatusError::bad_request(format!(
            "a plan follows at most {MAX_OBJECTS} deleted objects"
        ))
    };
    (items.len() <= MAX_OBJECTS)
        .then_some(items)
        .ok_or_else(too_many)
}

/// What [`remove`] and the garbage collector read of an object.
fn abridged(mut object: Value) -> Value {
    match meta::kind(&object) {
        "Pod" => pods::abridge(&mut object),
        "PersistentVolumeClaim" | "PersistentVolume" | "StatefulSet" | "PriorityClass" => {}
        "VolumeSnapshot" | "VolumeSnapshotContent" => {}
        _ => {
            object = json!({ "apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": object["metadata"] })
        }
    }
    ["managedFields", "annotations"]
        .iter()
        .for_each(|field| drop(object.object("metadata").remove_field(field)));
    object
}

/// Returns all objects of a namespace, or of the cluster if `namespace` is empty. Events are left
/// out.
fn everything(view: &View, namespace: &str) -> Vec<Sealed> {
    let mut kinds = view.kinds();
    kinds.retain(|kind| kind.namespaced() || namespace.is_empty());
    let resources = kinds.iter().map(|kind| (&*kind.group, &*kind.resource));
    resources
        .filter(|resource| *resource != EVENTS)
        .flat_map(|resource| view.sealed(resource, namespace))
        .collect()
}

/// Finds what names the deleted objects, directly or not, and lets the garbage collector decide
/// about that. What admission keeps is added to `refused`, and keeps its own dependents.
fn collected(
    world: &mut World,
    named: &[Value],
    deleted: &[Value],
    refused: &mut Vec<(Value, String)>,
) -> Result<Vec<Value>, StatusError> {
    let view = world.view;
    let uids = |objects: &[Value]| {
        objects
            .iter()
            .map(|object| meta::uid(object).to_owned())
            .collect::<Vec<_>>()
    };
    let scopes = named.iter().map(|it| {
        if meta::kind(it) == "Namespace" {
            meta::name(it)
        } else {
            meta::namespace(it)
        }
    });
    let mut others = Vec::from_iter(
        BTreeSet::from_iter(scopes)
            .into_iter()
            .flat_map(|scope| everything(view, scope)),
    );
    others.retain(Sealed::has_owners);
    let (mut known, mut candidates): (HashSet<String>, Vec<Value>) =
        (HashSet::from_iter(uids(deleted)), Vec::new());
    loop {
        let found: Vec<_> = others
            .extract_if(.., |other| other.has_uid(|uid| known.contains(uid)))
            .collect();
        if found.is_empty() {
            break;
        }
        let found = within_limit(&found)?
            .iter()
            .filter_map(|sealed| view.open(sealed));
        let new = found.filter(|object| known.insert(meta::uid(object).to_owned()));
        candidates.extend(view.memory.keep(new.map(abridged)));
    }
    let kept: HashSet<&str> = refused
        .iter()
        .map(|(object, _)| meta::uid(object))
        .collect();
    candidates.retain(|object| !kept.contains(meta::uid(object)));
    let going = |mut candidates: Vec<Value>| -> Result<Vec<Value>, StatusError> {
        if within_limit(&candidates)?.is_empty() {
            return Ok(candidates);
        }
        let objects = candidates
            .iter()
            .map(|object| json!({ "metadata": object.sub("metadata") }))
            .collect();
        let going: HashSet<String> = view.ask(
            Adviser::Controllers,
            &Question::Collect {
                objects,
                deleted: uids(deleted),
            },
            TIMEOUT,
        )?;
        candidates.retain(|object| going.contains(meta::uid(object)));
        Ok(candidates)
    };
    let (mut admitted, refused_before) = (Vec::new(), refused.len());
    for object in going(candidates)? {
        match world.rejection_of_deletion(Sender::Controller, &object) {
            Some(why) => refused.push((object, why)),
            None => admitted.push(object),
        }
    }
    if refused.len() == refused_before {
        Ok(admitted)
    } else {
        going(admitted)
    }
}

fn remove(world: &mut World, object: &Value, message: &str) {
    let (view, this, (group, kind)) = (world.view, Ref::of(object), group_and_kind(object));
    let holders = match kind {
        "PersistentVolumeClaim" => world.users(object, |pod| pod.claims().contains(&this.name)),
        _ => Vec::new(),
    };
    let is_held = !holders.is_empty() || (kind == "PersistentVolume" && phase(object) == "Bound");
    if (group, kind) == ("", "Pod") && !has_ended(object) {
        report_scratch(world, object);
    }
    let node = || view.outline(("", "nodes"), "", node_of(object));
    match kind {
        "Pod"
            if nodes::belongs_to_node(object)
                && node().is_some_and(|node| world.is_gone(&node)) =>
        {
            world.remove(object);
            world.report_pod(Type::PodEnds, object, node_of(object), message);
        }
        "Pod" if group.is_empty() => {
            world.end_pod(object, End::Deleted, message);
            nodes::report_unconfirmed(world, object);
        }
        "ConfigMap" | "Secret"
            if group.is_empty()
                && world
                    .outline(NAMESPACES, &Ref::new("Namespace", "", &this.namespace))
                    .is_some() =>
        {
            configuration::roll_users(world, object, false)
        }
        _ if is_held => {}
        _ => world.remove(object),
    }
    if !is_visible(view, object) {
        return;
    }
    match (group, kind) {
        ("", "Pod") => {}
        ("", "PersistentVolumeClaim") if is_held => world.report(
            Type::StaysTerminating,
            object,
            format!("it is used by {}", listed(holders)),
        ),
        _ if is_held => world.report(Type::StaysTerminating, object, "it is bound to a claim"),
        _ => world.report(Type::Deleted, object, message),
    }
    match (group, kind) {
        ("", "PersistentVolumeClaim") => report_volume(world, object),
        ("", "PersistentVolume")
            if object.sub("spec").text("persistentVolumeReclaimPolicy") == "Delete" =>
        {
            world.report(Type::DataLost, object, "its reclaim policy is Delete");
        }
        (snapshots::GROUP, "VolumeSnapshot") => report_snapshot(world, object),
        (snapshots::GROUP, "VolumeSnapshotContent") => report_snapshot_data(world, object, object),
        ("", "ConfigMap" | "Secret" | "ServiceAccount")
        | ("scheduling.k8s.io", "PriorityClass")
        | ("node.k8s.io", "RuntimeClass") => {
            let users = world.users(object, |pod| pods::needs(pod, object));
            if !users.is_empty() {
                world.report(
                    Type::Warning,
                    object,
                    format!("{} cannot start again without it", listed(users)),
                );
            }
        }
        ("networking.k8s.io", "Ingress")
        | ("gateway.networking.k8s.io", "Gateway" | "ListenerSet") => {
            let message = "whether another namespace then gets its hosts, unless they are reserved";
            world.report(Type::Unforeseen, object, message);
        }
        ("apps", "StatefulSet") => {
            let claims = view.selected(CLAIMS, &this.namespace, &crate::view::selector_of(object));
            for claim in view
                .memory
                .hold(parsed(&claims).filter(|claim| !world.is_gone(claim)))
            {
                world.report(
                    Type::Stays,
                    &claim,
                    format!("{this} leaves its claims, with their data"),
                );
            }
        }
        _ => {}
    }
    let foreign =
        listed(meta::finalizers(object).filter(|finalizer| !OWN_FINALIZERS.contains(finalizer)));
    if !foreign.is_empty() {
        let message =
            format!("it stays Terminating until a controller removes its finalizer {foreign}");
        world.report(Type::Unforeseen, object, message);
    }
}

/// What a controller deletes after this update.
pub fn report_losses(world: &mut World, present: &Value, updated: &Value) {
    if loss::reclaims(present, updated) {
        world.report(
            Type::DataLost,
            updated,
            "it is Released, and would no longer be retained",
        );
    }
    if !loss::deletes_claims(present, updated) {
        return;
    }
    let mut claims = world.view.entries(CLAIMS, meta::namespace(present));
    claims.retain(|claim| loss::scales_away(present, updated, claim.name()));
    for claim in parsed(&claims) {
        world.report(
            Type::Deleted,
            &claim,
            format!("{} has whenScaled: Delete", Ref::of(updated)),
        );
        report_volume(world, &claim);
    }
}
