//! The identity of a StatefulSet's pod: its name with its ordinal, what follows from that name, and
//! its revision.

use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::storage;
use crate::objects::{Pod, meta};
use crate::workloads::podcontrol::{NewPod, new_pod};
use crate::workloads::revisions;

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

pub fn pod_name(set: &StatefulSet, ordinal: i32) -> String {
    format!("{}-{ordinal}", meta::name(&set.metadata))
}

/// The ordinal in a pod's name; nothing if it has not the name of a pod of the set.
pub fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let rest = meta::name(&pod.metadata)
        .strip_prefix(meta::name(&set.metadata))?
        .strip_prefix('-')?;
    let ordinal = rest.parse::<u32>().ok()?;
    // "web-07" and "web-+7" are nobody of the set.
    if rest != ordinal.to_string() {
        return None;
    }
    i32::try_from(ordinal).ok()
}

pub fn revision(pod: &Pod) -> &str {
    let labels = pod.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(revisions::OF_POD))
        .map_or("", String::as_str)
}

/// The pod of this ordinal as the revision describes it.
pub fn pod(
    set: &StatefulSet,
    ordinal: i32,
    template: &PodTemplateSpec,
    revision: &ControllerRevision,
) -> NewPod {
    let mut pod = new_pod(template, set);
    let name = pod_name(set, ordinal);
    pod.metadata.generate_name = None;
    pod.metadata.name = Some(name.clone());
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(
        revisions::OF_POD.to_owned(),
        meta::name(&revision.metadata).to_owned(),
    );
    mark(&mut pod.metadata, &name, ordinal);
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name);
    spec.subdomain = set
        .spec
        .service_name
        .clone()
        .filter(|name| !name.is_empty());
    storage::mount(set, ordinal, spec);
    pod
}

fn mark(pod: &mut ObjectMeta, name: &str, ordinal: i32) {
    let labels = pod.labels.get_or_insert_default();
    labels.insert(POD_NAME.to_owned(), name.to_owned());
    labels.insert(POD_INDEX.to_owned(), ordinal.to_string());
}

/// The pod with the labels of its identity, if somebody took them away.
pub fn repaired(pod: &Pod, ordinal: i32) -> Option<Pod> {
    let name = meta::name(&pod.metadata);
    let labels = pod.metadata.labels.as_ref();
    let is_marked = labels
        .and_then(|labels| labels.get(POD_NAME))
        .is_some_and(|label| label == name);
    (!is_marked).then(|| {
        let mut repaired = pod.clone();
        mark(&mut repaired.metadata, name, ordinal);
        repaired
    })
}
