//! What a node is shown of the pods of other nodes.
//!
//! Its proxy lists all pods for NetworkPolicies. It gets what those need (labels, addresses, ports
//! and phase) and nothing that may be confidential: no environment, arguments, images, volumes or
//! annotations. Its writes are worked out on the same view, so that no error, `test` or dry run
//! tells it more. That also holds for the Events of others, which it may patch and which quote
//! pods.

use std::sync::Arc;

use apiserver_registry::Kind;
use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use keelson_objects::selector::field;
use keelson_objects::status::StatusError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Change, Entry, Event, WatchItem, decode};

/// The selectable fields that the view has. By any other, a node could confirm a guess.
const SELECTABLE: [&str; 8] = [
    "metadata.name",
    "metadata.namespace",
    "spec.host",
    "spec.hostNetwork",
    "spec.nodeName",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];

/// A struct of these members, each of which is left out where the pod has none.
macro_rules! kept {
    ($name:ident { $($field:ident $json:literal: $type:ty),* $(,)? }) => {
        #[derive(Deserialize, Serialize)]
        struct $name<'a> {
            $(#[serde(rename = $json, borrow, default, skip_serializing_if = "Option::is_none")] $field: Option<$type>),*
        }
    };
}

kept!(Pod {
    api_version "apiVersion": &'a RawValue,
    kind "kind": &'a RawValue,
    metadata "metadata": Metadata<'a>,
    spec "spec": Spec<'a>,
    status "status": Status<'a>,
});
kept!(Metadata {
    name "name": &'a RawValue,
    namespace "namespace": &'a RawValue,
    uid "uid": &'a RawValue,
    labels "labels": &'a RawValue,
    created "creationTimestamp": &'a RawValue,
    deleted "deletionTimestamp": &'a RawValue,
});
kept!(Spec {
    node "nodeName": &'a RawValue,
    host_network "hostNetwork": &'a RawValue,
    containers "containers": Vec<Container<'a>>,
    init_containers "initContainers": Vec<Container<'a>>,
});
kept!(Container { name "name": &'a RawValue, ports "ports": &'a RawValue });
kept!(Status { phase "phase": &'a RawValue, ip "podIP": &'a RawValue, ips "podIPs": &'a RawValue });

/// The node whose view the user has of this kind. None: whoever may read such an object sees all of
/// it.
pub fn viewer<'u>(user: &'u User, kind: &Kind) -> Option<&'u str> {
    user.node()
        .filter(|_| kind.group.is_empty() && kind.resource == "pods")
}

/// What a write of this user is worked out on. None: the whole object.
pub fn for_write(
    user: &User,
    kind: &Kind,
    entry: &Entry,
) -> Result<Option<Arc<Entry>>, StatusError> {
    let Some(node) = user.node().filter(|_| kind.group.is_empty()) else {
        return Ok(None);
    };
    let is_whole = match &*kind.resource {
        "pods" => runs_on(kind, entry, node),
        "events" => {
            let event = entry.value()?;
            event.sub("source").text("host") == node || event.text("reportingInstance") == node
        }
        _ => true,
    };
    if is_whole {
        Ok(None)
    } else {
        reduced(kind, entry).map(Some)
    }
}

/// # Errors
/// 403 if the selector asks about a field of other nodes' pods that the view lacks.
pub fn check_selector(pods: &Kind, selector: &str, node: &str) -> Result<(), StatusError> {
    let selector =
        field::parse(selector).map_err(|error| StatusError::bad_request(error.to_string()))?;
    match selector
        .terms()
        .iter()
        .find(|term| !SELECTABLE.contains(&term.field.as_str()))
    {
        Some(term) if selector.required("spec.nodeName") != Some(node) => {
            let why = format!(
                "node {node:?} can select by {} only with spec.nodeName set to itself",
                term.field
            );
            Err(StatusError::forbidden(&pods.as_group_resource(), "", why))
        }
        _ => Ok(()),
    }
}

fn runs_on(pods: &Kind, pod: &Entry, node: &str) -> bool {
    // A pod that is not scheduled has the empty name for its node.
    !node.is_empty() && pod.field(pods, "spec.nodeName") == Some(node)
}

fn reduced(pods: &Kind, pod: &Entry) -> Result<Arc<Entry>, StatusError> {
    let whole = pod.to_json();
    let kept: Pod<'_> = serde_json::from_slice(&whole).map_err(StatusError::internal)?;
    let json = serde_json::to_vec(&kept).map_err(StatusError::internal)?;
    decode(pods, pod.key(), &json, pod.revision())
        .map(Arc::new)
        .map_err(StatusError::internal)
}

pub fn of_entry(pods: &Kind, pod: &Arc<Entry>, node: &str) -> Result<Arc<Entry>, StatusError> {
    if runs_on(pods, pod, node) {
        Ok(pod.clone())
    } else {
        reduced(pods, pod)
    }
}

pub(super) fn of_item(pods: &Kind, item: WatchItem, node: &str) -> Result<WatchItem, StatusError> {
    let (event, change) = match item {
        WatchItem::Initial(pod) => return of_entry(pods, &pod, node).map(WatchItem::Initial),
        WatchItem::Change(event, change) => (event, change),
        other => return Ok(other),
    };
    let shown = if change == Change::Deleted {
        &event.previous
    } else {
        &event.current
    };
    if shown.as_ref().is_some_and(|pod| runs_on(pods, pod, node)) {
        return Ok(WatchItem::Change(event, change));
    }
    // All other nodes share it.
    if let Some(shared) = event.reduced.get() {
        return Ok(WatchItem::Change(shared.clone(), change));
    }
    let state = |pod: &Option<Arc<Entry>>| pod.as_ref().map(|pod| reduced(pods, pod)).transpose();
    let made = Arc::new(Event::new(
        event.revision,
        state(&event.current)?,
        state(&event.previous)?,
    ));
    Ok(WatchItem::Change(
        event.reduced.get_or_init(|| made).clone(),
        change,
    ))
}
