//! The annotations by which containerd's CRI tells a runtime about the pod. Kata sizes its virtual
//! machine by them.

use std::collections::BTreeMap;

use oci_spec::runtime::Spec;

use crate::{PodIdentity, Resources};

/// The prefix of the OCI annotations that containerd's CRI plugin sets.
const PREFIX: &str = "io.kubernetes.cri.";

/// Annotates the spec with the pod's namespace, name and UID, and with the pod's own annotations in
/// `passed`, which cannot override or imitate the agent's.
pub fn of_pod(spec: &mut Spec, pod: &PodIdentity, passed: &BTreeMap<String, String>) {
    let all = spec.annotations_mut().get_or_insert_default();
    for (name, value) in passed.iter().filter(|(name, _)| !name.starts_with(PREFIX)) {
        all.entry(name.clone()).or_insert_with(|| value.clone());
    }
    set(
        spec,
        [
            ("sandbox-namespace", &pod.namespace),
            ("sandbox-name", &pod.name),
            ("sandbox-uid", &pod.uid),
        ],
    );
}

/// Annotates a sandbox's spec with CPU and memory sizes. `containers` is the sum over all
/// containers without the pod's overhead, which is for the runtime itself. A missing limit is
/// written as 0.
pub fn of_sandbox(spec: &mut Spec, containers: &Resources) {
    set(
        spec,
        [
            ("sandbox-cpu-quota", containers.cpu_quota),
            ("sandbox-memory", containers.memory_limit),
        ]
        .map(|(name, limit)| (name, limit.unwrap_or(0).max(0))),
    );
    set(
        spec,
        [
            (
                "sandbox-cpu-period",
                containers.cpu_period.unwrap_or(100_000),
            ),
            ("sandbox-cpu-shares", containers.cpu_shares.unwrap_or(2)),
        ],
    );
}

/// Annotates the spec with the container's name and image.
pub fn of_container(spec: &mut Spec, name: &str, image: &str) {
    set(spec, [("container-name", name), ("image-name", image)]);
}

/// Sets annotations on the spec, with [`PREFIX`] before each name.
fn set(spec: &mut Spec, values: impl IntoIterator<Item = (&'static str, impl ToString)>) {
    let values = values
        .into_iter()
        .map(|(name, value)| (format!("{PREFIX}{name}"), value.to_string()));
    spec.annotations_mut()
        .get_or_insert_default()
        .extend(values);
}
