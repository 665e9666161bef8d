//! What pods ask for, against what the node has for them.
//!
//! Pods are counted as the scheduler counts them, so that one which it has rightly placed here is
//! admitted.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_objects::pod::{self, Amount};
use nodeagent_host::resources::{quantity_milli, quantity_value};
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;

use super::Host;

/// Thousandths of a CPU, whole units of all else.
pub(super) type Amounts = BTreeMap<String, i64>;

/// The resources that upstream names first when several are short.
const FIRST: [&str; 4] = [PODS, "cpu", "memory", "ephemeral-storage"];
const PODS: &str = "pods";

/// A resource of which there is not enough left.
pub(super) struct Lack {
    pub name: String,
    pub asked: i64,
    pub used: i64,
    pub capacity: i64,
}

/// The first of them.
pub fn lacking(pod: &Pod, host: Host<'_>, others: &[Arc<Pod>]) -> Option<Reason> {
    let Lack {
        name,
        asked,
        used,
        capacity,
    } = lacks(pod, host, others).into_iter().next()?;
    let message = format!(
        "Node didn't have enough resource: {name}, requested: {asked}, used: {used}, capacity: {capacity}"
    );
    Some(Reason::new(&format!("OutOf{name}"), message))
}

pub(super) fn lacks(pod: &Pod, host: Host<'_>, others: &[Arc<Pod>]) -> Vec<Lack> {
    let capacity = capacity(host);
    let mut asked = taken_by(pod);
    asked.retain(|_, amount| *amount > 0);
    let mut used = Amounts::new();
    for other in others {
        used.increase(&taken_by(other));
    }
    let rest = asked
        .keys()
        .map(String::as_str)
        .filter(|name| !FIRST.contains(name));
    let lack = |name: &str| {
        let asked = *asked.get(name)?;
        let capacity = match capacity.get(name) {
            Some(total) => *total,
            // Nodes need not know of an extended resource: it may be the cluster's, or a driver's.
            None if is_extended(name) || name == PODS => return None,
            None => 0,
        };
        let used = used.get(name).copied().unwrap_or_default();
        (asked > capacity.saturating_sub(used)).then(|| Lack {
            name: name.to_owned(),
            asked,
            used,
            capacity,
        })
    };
    FIRST.into_iter().chain(rest).filter_map(lack).collect()
}

/// Its requests, and one of the node's pods.
pub(super) fn taken_by(pod: &Pod) -> Amounts {
    let mut taken = requests(spec::spec(pod));
    taken.retain(|name, _| !(name.contains('/') && spec::is_claimed(pod, name)));
    taken.insert(PODS.to_owned(), 1);
    taken
}

fn capacity(host: Host<'_>) -> Amounts {
    let mut capacity = amounts(Some(host.allocatable));
    let status = host.node.and_then(|node| node.status.as_ref());
    capacity.extend(amounts(
        status.and_then(|status| status.allocatable.as_ref()),
    ));
    capacity
}

/// Why a running pod cannot be given what it asks for now: never on this node, or not beside
/// `others`. The reasons are those of its PodResizePending condition.
pub fn unallocatable(pod: &Pod, host: Host<'_>, others: &[Arc<Pod>]) -> Option<Reason> {
    let capacity = capacity(host);
    let asked = requests(spec::spec(pod));
    let amount = |of: &Amounts, name: &str| of.get(name).copied().unwrap_or_default();
    let too_large = ["cpu", "memory"]
        .into_iter()
        .find(|name| amount(&asked, name) > amount(&capacity, name));
    if let Some(name) = too_large {
        let (asked, capacity) = (amount(&asked, name), amount(&capacity, name));
        let message = format!(
            "Node didn't have enough capacity: {name}, requested: {asked}, capacity: {capacity}"
        );
        return Some(Reason::new("Infeasible", message));
    }
    lacking(pod, host, others).map(|lack| Reason::new("Deferred", lack.message))
}

fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// What a pod needs at its greediest moment: all containers and sidecars together, or an init
/// container beside the sidecars before it (KEP-753). What is asked for the pod as a whole counts
/// instead of the sum (KEP-2837); the runtime's overhead comes on top (KEP-688).
pub fn requests(pod: &PodSpec) -> Amounts {
    let of = |container: &Container| {
        amounts(
            container
                .resources
                .as_ref()
                .and_then(|asked| asked.requests.as_ref()),
        )
    };
    let init = pod
        .init_containers
        .iter()
        .flatten()
        .map(|container| (of(container), container.restart_policy.as_deref()));
    let whole = amounts(
        pod.resources
            .as_ref()
            .and_then(|whole| whole.requests.as_ref()),
    );
    pod::effective_requests(
        pod::peak(init, pod.containers.iter().map(of)),
        whole,
        &amounts(pod.overhead.as_ref()),
    )
}

/// What a pod asks for of one resource.
pub fn requested(pod: &Pod, resource: &str) -> i64 {
    requests(spec::spec(pod))
        .get(resource)
        .copied()
        .unwrap_or_default()
}

fn amounts(list: Option<&BTreeMap<String, Quantity>>) -> Amounts {
    let read = |name: &str| {
        if name == "cpu" {
            quantity_milli
        } else {
            quantity_value
        }
    };
    list.into_iter()
        .flatten()
        .map(|(name, amount)| (name.clone(), read(name)(amount)))
        .collect()
}
