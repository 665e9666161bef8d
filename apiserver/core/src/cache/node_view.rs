//! What a node is shown of the pods of other nodes.
//!
//! Its proxy lists all pods for NetworkPolicies. It gets what those need (labels, addresses, ports and phase) and nothing that may
//! be confidential: no environment, arguments, images, volumes or annotations.

use std::sync::Arc;

use keelson_objects::status::StatusError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Change, Entry, Event, WatchItem, decode};
use crate::registry::Kind;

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

fn runs_on(pods: &Kind, pod: &Entry, node: &str) -> bool {
    pod.field(pods, "spec.nodeName") == Some(node)
}

fn reduced(pods: &Kind, pod: &Entry) -> Result<Arc<Entry>, StatusError> {
    let whole = pod.to_json();
    let kept: Pod<'_> = serde_json::from_slice(&whole).map_err(StatusError::internal)?;
    let json = serde_json::to_vec(&kept).map_err(StatusError::internal)?;
    decode(pods, pod.key(), &json, pod.revision()).map(Arc::new).map_err(StatusError::internal)
}

pub(crate) fn of_entry(pods: &Kind, pod: &Arc<Entry>, node: &str) -> Result<Arc<Entry>, StatusError> {
    if runs_on(pods, pod, node) { Ok(pod.clone()) } else { reduced(pods, pod) }
}

pub(super) fn of_item(pods: &Kind, item: WatchItem, node: &str) -> Result<WatchItem, StatusError> {
    let (event, change) = match item {
        WatchItem::Initial(pod) => return of_entry(pods, &pod, node).map(WatchItem::Initial),
        WatchItem::Change(event, change) => (event, change),
        other => return Ok(other),
    };
    let shown = if change == Change::Deleted { &event.previous } else { &event.current };
    if shown.as_ref().is_some_and(|pod| runs_on(pods, pod, node)) {
        return Ok(WatchItem::Change(event, change));
    }
    // All other nodes share it.
    if let Some(shared) = event.reduced.get() {
        return Ok(WatchItem::Change(shared.clone(), change));
    }
    let state = |pod: &Option<Arc<Entry>>| pod.as_ref().map(|pod| reduced(pods, pod)).transpose();
    let made = Arc::new(Event::new(event.revision, state(&event.current)?, state(&event.previous)?));
    Ok(WatchItem::Change(event.reduced.get_or_init(|| made).clone(), change))
}
