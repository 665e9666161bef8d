//! The objects into which the cluster itself copies the values of others, so that they are
//! forgotten with their originals.

use std::collections::HashSet;
use std::io;

use bytes::Bytes;
use keelson_objects::keys::SOURCE;
use keelson_objects::meta;
use serde_json::Value;

use super::files::{View, Window};
use super::names::{Name, Names, is_within};
use super::stored;

type Resource = (&'static str, &'static str);

const SECRETS: Resource = ("", "secrets");
const PODS: Resource = ("", "pods");
const REVISIONS: Resource = ("apps", "controllerrevisions");
/// The resource and kind of an original, and the resource of its copies. A row stands before those
/// that copy its copies.
const COPIED: [(Resource, &str, Resource); 10] = [
    (SECRETS, "Secret", SECRETS),
    (
        ("apps", "deployments"),
        "Deployment",
        ("apps", "replicasets"),
    ),
    (("apps", "replicasets"), "ReplicaSet", PODS),
    (("apps", "statefulsets"), "StatefulSet", REVISIONS),
    (("apps", "statefulsets"), "StatefulSet", PODS),
    (("apps", "daemonsets"), "DaemonSet", REVISIONS),
    (("apps", "daemonsets"), "DaemonSet", PODS),
    (("batch", "cronjobs"), "CronJob", ("batch", "jobs")),
    (("batch", "jobs"), "Job", PODS),
    (
        ("", "replicationcontrollers"),
        "ReplicationController",
        PODS,
    ),
];
/// The namespace of the gateways' copies of Secrets.
const GATEWAYS: &str = "kube-system";

#[derive(Default)]
pub(super) struct Copies {
    /// The store keys of objects that copy a workload's pod template. They are objects in their own
    /// right, so their present values stay.
    pub owned: HashSet<Bytes>,
    /// The store keys of copies of Secrets. A copy's present revision may still have the value that
    /// its original had a moment ago.
    pub of_secrets: HashSet<Bytes>,
}

/// The keys of the copies of `forgotten`, which is a key or the prefix of a collection.
pub(super) fn of(view: &View, names: &Names, forgotten: &str) -> io::Result<Copies> {
    let mut copies = Copies::default();
    let Some([group, resource, namespace, _]) = names.split(forgotten.as_bytes()) else {
        return Ok(copies);
    };
    let mut reached = vec![(group, resource)];
    for (original, kind, copy) in COPIED {
        if !reached.contains(&original) {
            continue;
        }
        reached.push(copy);
        let namespace = if copy == SECRETS { GATEWAYS } else { namespace };
        let is_candidate = |[group, resource, own, _]: [&str; 4]| {
            (group, resource) == copy && (namespace.is_empty() || own == namespace)
        };
        let candidates = view.one_of_each(|key| names.split(key).is_some_and(is_candidate))?;
        let candidates = Window::whole().admit_all(candidates);
        view.each_value(&Vec::from_iter(&candidates), |index, value| {
            let name = stored::parse(value).and_then(|object| original_of(&object, original, kind));
            let Some(key) = name.and_then(|name| names.key(&name).ok()) else {
                return Ok(());
            };
            if is_within(key.as_bytes(), forgotten) || copies.owned.contains(key.as_bytes()) {
                let keys = if copy == SECRETS {
                    &mut copies.of_secrets
                } else {
                    &mut copies.owned
                };
                keys.insert(candidates[index].record.key.clone());
            }
            Ok(())
        })?;
    }
    Ok(copies)
}

fn original_of(copy: &Value, (group, resource): Resource, kind: &str) -> Option<Name> {
    let (namespace, name) = match (group, resource) {
        SECRETS => meta::annotation(copy, SOURCE)?.split_once('/')?,
        _ => (
            meta::namespace(copy),
            meta::controller(copy).filter(|owner| owner["kind"] == kind)?["name"].as_str()?,
        ),
    };
    let [group, resource, namespace, name] = [group, resource, namespace, name].map(str::to_owned);
    Some(Name {
        group,
        resource,
        namespace,
        name,
    })
}
