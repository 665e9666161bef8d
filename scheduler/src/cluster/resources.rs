//! Amounts of resources, and what a pod asks for.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;
use keelson_formats::quantity::Quantity;
use keelson_objects::pod::{self, Amount};

use super::{Container, PodSpec};

/// What a container without a request counts as in scores, so that many of them spread.
const DEFAULT_MILLI_CPU: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;

/// Amounts in the units of upstream's scheduler: thousandths of a CPU, bytes, and whole units of
/// all else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    /// The pods that fit; only of nodes.
    pub pods: i64,
    pub scalars: BTreeMap<String, i64>,
}

type Amounts = BTreeMap<String, WireQuantity>;

/// The resources of pods that have a field of their own.
const FIELDS: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

impl Resources {
    pub fn amount(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.milli_cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.ephemeral_storage,
            other => self.scalars.get(other).copied().unwrap_or_default(),
        }
    }

    /// Unreadable amounts count as nothing: the API server lets none in.
    pub fn of(amounts: Option<&Amounts>) -> Resources {
        let mut resources = Resources::default();
        for (name, amount) in amounts.into_iter().flatten() {
            let amount: Quantity = amount.0.parse().unwrap_or_default();
            match name.as_str() {
                "cpu" => resources.milli_cpu = amount.milli_value(),
                "memory" => resources.memory = amount.value(),
                "ephemeral-storage" => resources.ephemeral_storage = amount.value(),
                "pods" => resources.pods = amount.value(),
                other => {
                    resources.scalars.insert(other.to_owned(), amount.value());
                }
            }
        }
        resources
    }

    pub fn add(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_add);
    }

    pub fn subtract(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_sub);
    }

    fn combine(&mut self, other: &Resources, with: impl Fn(i64, i64) -> i64) {
        self.milli_cpu = with(self.milli_cpu, other.milli_cpu);
        self.memory = with(self.memory, other.memory);
        self.ephemeral_storage = with(self.ephemeral_storage, other.ephemeral_storage);
        for (name, amount) in &other.scalars {
            let present = self.scalars.entry(name.clone()).or_default();
            *present = with(*present, *amount);
        }
    }

    pub fn asks_for_nothing(&self) -> bool {
        self.milli_cpu == 0
            && self.memory == 0
            && self.ephemeral_storage == 0
            && self.scalars.values().all(|amount| *amount == 0)
    }
}

impl Amount for Resources {
    fn increase(&mut self, by: &Resources) {
        self.add(by);
    }

    fn raise_to(&mut self, other: &Resources) {
        self.combine(other, i64::max);
    }
}

/// What containers ask for; `floor` raises what they do not ask for to what scores count.
fn container(resources: Option<&ResourceRequirements>, floor: bool) -> Resources {
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    let mut asked = Resources::of(requests);
    if floor {
        let asks = |name: &str| requests.is_some_and(|requests| requests.contains_key(name));
        if !asks("cpu") {
            asked.milli_cpu = DEFAULT_MILLI_CPU;
        }
        if !asks("memory") {
            asked.memory = DEFAULT_MEMORY;
        }
    }
    asked
}

/// What the pod needs at its greediest moment: all containers and sidecars together, or one init
/// container beside the sidecars before it; and the runtime's overhead (KEP-753, KEP-688). Requests
/// of the pod as a whole count instead of its containers' (KEP-2837).
pub fn pod_requests(spec: &PodSpec, floor: bool) -> Resources {
    let of = |item: &Container| container(item.resources.as_ref(), floor);
    let init = spec
        .init_containers
        .iter()
        .flatten()
        .map(|item| (of(item), item.restart_policy.as_deref()));
    let peak = pod::peak(init, spec.containers.iter().map(of));
    let whole = spec
        .resources
        .as_ref()
        .and_then(|resources| resources.requests.as_ref());
    if whole.is_none() && spec.overhead.is_none() {
        return peak;
    }
    let mut stated = Resources::of(whole).by_name();
    stated.retain(|name, _| whole.is_some_and(|whole| whole.contains_key(name)));
    let overhead = Resources::of(spec.overhead.as_ref()).by_name();
    let mut scalars = pod::effective_requests(peak.by_name(), stated, &overhead);
    let [milli_cpu, memory, ephemeral_storage] =
        FIELDS.map(|name| scalars.remove(name).unwrap_or(0));
    Resources {
        milli_cpu,
        memory,
        ephemeral_storage,
        pods: 0,
        scalars,
    }
}

impl Resources {
    fn by_name(self) -> BTreeMap<String, i64> {
        let mut all = self.scalars;
        all.extend(FIELDS.map(str::to_owned).into_iter().zip([
            self.milli_cpu,
            self.memory,
            self.ephemeral_storage,
        ]));
        all
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn requests(spec: serde_json::Value) -> (i64, i64) {
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let requests = pod_requests(&spec, false);
        (requests.milli_cpu, requests.memory)
    }

    #[test]
    fn a_pods_greediest_moment_counts() {
        let asks = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let table = [
            (
                json!({"containers": [{"name": "a", "resources": asks("1")}, {"name": "b", "resources": asks("500m")}]}),
                1500,
            ),
            (
                json!({"containers": [{"name": "a", "resources": asks("1")}], "initContainers": [{"name": "i", "resources": asks("3")}]}),
                3000,
            ),
            (
                json!({"containers": [{"name": "a", "resources": asks("1")}], "initContainers": [
                    {"name": "s", "restartPolicy": "Always", "resources": asks("1")}, {"name": "i", "resources": asks("2")}]}),
                3000,
            ),
            (
                json!({"containers": [{"name": "a", "resources": asks("1")}], "overhead": {"cpu": "250m"}}),
                1250,
            ),
            (
                json!({"containers": [{"name": "a", "resources": asks("1")}], "resources": asks("4")}),
                4000,
            ),
        ];
        for (spec, milli_cpu) in table {
            assert_eq!(requests(spec.clone()).0, milli_cpu, "{spec}");
        }
    }

    #[test]
    fn what_is_not_asked_for_counts_in_scores() {
        let spec: PodSpec =
            serde_json::from_value(json!({"containers": [{"name": "a"}, {"name": "b"}]})).unwrap();
        let requests = pod_requests(&spec, true);
        assert_eq!(
            (requests.milli_cpu, requests.memory),
            (200, 2 * DEFAULT_MEMORY)
        );
    }
}
