//! Requests and limits as cgroup settings, and the cgroup that a pod lives in.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use nodeagent_host::resources::{quantity_milli, quantity_value};
use nodeagent_resources::spec;
use nodeagent_runtime::Resources;
use serde_json::{Value, json};

use super::qos::{self, Class};

const PERIOD: i64 = 100_000;
const MIN_QUOTA: i64 = 1000;
const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;

/// `<root>/kubepods/burstable/pod<uid>` and the like.
pub fn parent(root: &str, pod: &Pod) -> String {
    format!("{}/pod{}", group(root, qos::class(pod)), spec::uid(pod))
}

/// The cgroup of all pods together.
pub fn of_all(root: &str) -> String {
    group(root, Class::Guaranteed)
}

/// The settings of a group that has so many thousandths of a CPU, and no limits.
pub fn weight(cpu_request: i64) -> Resources {
    settings(cpu_request, None, None)
}

fn group(root: &str, class: Class) -> String {
    let class = match class {
        Class::Guaranteed => "",
        Class::Burstable => "/burstable",
        Class::BestEffort => "/besteffort",
    };
    format!("{}/kubepods{class}", root.trim_end_matches('/'))
}

/// The settings of one container.
pub fn of_container(container: &Container) -> Resources {
    let amounts = Amounts::of(container.resources.as_ref());
    settings(amounts.cpu_request, amounts.cpu_limit, amounts.memory_limit)
}

/// The same with the pod's limits where it has none (KEP-2837): processes that size their heaps see
/// only their own cgroup.
pub(super) fn of_container_in(pod: &Pod, container: &Container) -> Resources {
    let [own, whole] =
        [&container.resources, &spec::spec(pod).resources].map(|one| Amounts::of(one.as_ref()));
    settings(
        own.cpu_request,
        own.cpu_limit.or(whole.cpu_limit),
        own.memory_limit.or(whole.memory_limit),
    )
}

/// The settings of the pod as a whole: limits only where the pod has one or every container has,
/// init containers too.
pub fn of_pod(pod: &Pod) -> Resources {
    let limit = |name: &str, read: fn(&Quantity) -> i64, of: fn(&Amounts) -> Option<i64>| {
        let whole = of(&Amounts::of(spec::spec(pod).resources.as_ref()));
        Some(
            whole
                .or_else(|| at_its_peak(pod, of))?
                .saturating_add(overhead(pod, name).map_or(0, read)),
        )
    };
    settings(
        cpu_request(pod),
        limit("cpu", quantity_milli, |amounts| amounts.cpu_limit),
        limit("memory", quantity_value, |amounts| amounts.memory_limit),
    )
}

/// The same without the overhead: what a runtime sizes a virtual machine by.
pub(super) fn of_containers(pod: &Pod) -> Resources {
    if spec::spec(pod).overhead.is_none() {
        return of_pod(pod);
    }
    let mut bare = pod.clone();
    bare.spec.iter_mut().for_each(|spec| spec.overhead = None);
    of_pod(&bare)
}

/// The limits of the containers together, of what every one of them limits: thousandths of a CPU,
/// and bytes.
pub(super) fn summed_limits(pod: &Pod) -> impl Iterator<Item = (&'static str, i64)> {
    let cpu = at_its_peak(pod, |amounts| amounts.cpu_limit).map(|limit| ("cpu", limit));
    cpu.into_iter()
        .chain(at_its_peak(pod, |amounts| amounts.memory_limit).map(|limit| ("memory", limit)))
}

fn cpu_request(pod: &Pod) -> i64 {
    let whole = Some(Amounts::of(spec::spec(pod).resources.as_ref()).cpu_request)
        .filter(|request| *request > 0);
    let peak = at_its_peak(pod, |amounts| Some(amounts.cpu_request));
    let [peak, whole, overhead] =
        [peak, whole, overhead(pod, "cpu").map(quantity_milli)].map(|milli| {
            milli
                .map(|milli| ("cpu".to_owned(), milli))
                .into_iter()
                .collect()
        });
    keelson_objects::pod::effective_requests(peak, whole, &overhead)
        .remove("cpu")
        .unwrap_or(0)
}

/// What the pod's runtime takes beside the containers (KEP-688).
fn overhead<'a>(pod: &'a Pod, name: &str) -> Option<&'a Quantity> {
    spec::spec(pod).overhead.as_ref()?.get(name)
}

/// The most that the containers have at one time: an init container runs beside the sidecars before
/// it, and nothing else.
fn at_its_peak(pod: &Pod, of: fn(&Amounts) -> Option<i64>) -> Option<i64> {
    let amount = |container: &Container| of(&Amounts::of(container.resources.as_ref()));
    let init = spec::init_containers(pod)
        .iter()
        .map(|container| Some((amount(container)?, container.restart_policy.as_deref())));
    let containers: Option<Vec<i64>> = spec::app_containers(pod).iter().map(amount).collect();
    Some(keelson_objects::pod::peak(
        init.collect::<Option<Vec<_>>>()?,
        containers?,
    ))
}

/// The groups of the two lower classes, which compete with each Guaranteed pod: each weighs what
/// its pods ask for.
pub fn of_classes(root: &str, pods: &[Arc<Pod>]) -> [(String, Resources); 2] {
    let burstable = pods
        .iter()
        .filter(|pod| qos::class(pod) == Class::Burstable);
    let asked = burstable
        .map(|pod| cpu_request(pod))
        .fold(0, i64::saturating_add);
    [(Class::Burstable, asked), (Class::BestEffort, 0)]
        .map(|(class, request)| (group(root, class), weight(request)))
}

/// What the containers have, as events of a resize tell it.
pub fn summary(pod: &Pod) -> String {
    let of =
        |container: &Container| json!({"name": container.name, "resources": container.resources});
    let containers: Vec<Value> = spec::app_containers(pod).iter().map(of).collect();
    json!({"containers": containers, "generation": pod.metadata.generation}).to_string()
}

#[derive(Default)]
struct Amounts {
    /// Thousandths of a CPU; a limit without a request is the request.
    cpu_request: i64,
    cpu_limit: Option<i64>,
    /// Bytes.
    memory_limit: Option<i64>,
}

impl Amounts {
    fn of(resources: Option<&ResourceRequirements>) -> Amounts {
        let Some(resources) = resources else {
            return Amounts::default();
        };
        let limit = |name: &str| {
            resources
                .limits
                .as_ref()
                .and_then(|limits| limits.get(name))
        };
        let request = resources
            .requests
            .as_ref()
            .and_then(|requests| requests.get("cpu"));
        Amounts {
            cpu_request: request.or(limit("cpu")).map_or(0, quantity_milli),
            cpu_limit: limit("cpu").map(quantity_milli).filter(|limit| *limit > 0),
            memory_limit: limit("memory")
                .map(quantity_value)
                .filter(|limit| *limit > 0),
        }
    }
}

fn settings(cpu_request: i64, cpu_limit: Option<i64>, memory_limit: Option<i64>) -> Resources {
    let shares = (cpu_request.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES);
    Resources {
        cpu_shares: u64::try_from(shares).ok(),
        cpu_quota: cpu_limit.map(|limit| (limit.saturating_mul(PERIOD) / 1000).max(MIN_QUOTA)),
        cpu_period: cpu_limit.and_then(|_| u64::try_from(PERIOD).ok()),
        memory_limit,
        ..Resources::default()
    }
}

/// How readily the kernel kills a container for memory, as upstream grades it.
pub fn oom_score_adj(pod: &Pod, container: &Container, memory_capacity: i64) -> i64 {
    match qos::class(pod) {
        _ if spec::spec(pod).priority_class_name.as_deref() == Some("system-node-critical") => -997,
        Class::Guaranteed => -997,
        Class::BestEffort => 1000,
        Class::Burstable => {
            let resources = container.resources.as_ref();
            let request = resources
                .and_then(|resources| resources.requests.as_ref())
                .and_then(|r| r.get("memory"));
            let request = request.map_or(0, quantity_value);
            let share = i128::from(request) * 1000 / i128::from(memory_capacity.max(1));
            let score = 1000 - i64::try_from(share).unwrap_or(1000);
            score.clamp(3, 999)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(containers: serde_json::Value) -> Pod {
        serde_json::from_value(
            json!({"metadata": {"uid": "u"}, "spec": {"containers": containers}}),
        )
        .expect("a pod")
    }

    #[test]
    fn quantities_become_settings() {
        let limited = json!({"name": "a", "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}, "requests": {"cpu": "250m"}}});
        let one = pod(json!([limited]));
        let settings = of_container(&spec::app_containers(&one)[0]);
        assert_eq!(
            (
                settings.cpu_shares,
                settings.cpu_quota,
                settings.memory_limit
            ),
            (Some(256), Some(50_000), Some(64 << 20))
        );
        let two = pod(json!([limited, {"name": "b"}]));
        let settings = of_pod(&two);
        assert_eq!(
            (
                settings.cpu_shares,
                settings.cpu_quota,
                settings.memory_limit
            ),
            (Some(256), None, None)
        );
        assert_eq!(
            of_container(&spec::app_containers(&two)[1]).cpu_shares,
            Some(2)
        );
    }

    #[test]
    fn the_class_places_the_pod() {
        assert_eq!(
            parent("/keelson/n1", &pod(json!([{"name": "a"}]))),
            "/keelson/n1/kubepods/besteffort/podu"
        );
        let fixed =
            pod(json!([{"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}]));
        assert_eq!(parent("/", &fixed), "/kubepods/podu");
        assert_eq!(
            oom_score_adj(&fixed, &spec::app_containers(&fixed)[0], 8 << 30),
            -997
        );
        let burst = pod(json!([{"name": "a", "resources": {"requests": {"memory": "4Gi"}}}]));
        assert_eq!(
            oom_score_adj(&burst, &spec::app_containers(&burst)[0], 8 << 30),
            500
        );
    }

    #[test]
    fn a_pod_is_limited_to_what_its_containers_may_take_at_one_time() {
        let with = |mebibytes: u8| json!({"name": "c", "resources": {"limits": {"memory": format!("{mebibytes}Mi")}}});
        let mut sidecar = with(10);
        sidecar["restartPolicy"] = "Always".into();
        let table = [
            (json!({"initContainers": [{"name": "unbounded"}]}), None),
            (json!({"initContainers": [with(50)]}), Some(50)),
            (json!({"initContainers": [sidecar, with(50)]}), Some(60)),
            (json!({"initContainers": [with(25), sidecar]}), Some(30)),
            (json!({"overhead": {"memory": "5Mi"}}), Some(25)),
            (
                json!({"resources": {"limits": {"memory": "90Mi"}}}),
                Some(90),
            ),
            (json!({"resources": {"requests": {"cpu": "1"}}}), Some(20)),
        ];
        for (mut spec, mebibytes) in table {
            spec["containers"] = json!([with(20)]);
            let limit = of_pod(&crate::fixtures::pod(spec.clone())).memory_limit;
            assert_eq!(limit.map(|bytes| bytes >> 20), mebibytes, "{spec}");
        }
    }

    #[test]
    fn classes_weigh_what_their_pods_ask_for() {
        let asking =
            |resources: Value| Arc::new(pod(json!([{"name": "a", "resources": resources}])));
        let half = asking(json!({"requests": {"cpu": "500m"}}));
        let pods = [
            half.clone(),
            half,
            asking(json!({})),
            asking(json!({"limits": {"cpu": "4", "memory": "1Gi"}})),
        ];
        let shares = of_classes("/n", &pods)
            .map(|(group, settings)| format!("{group} {:?}", settings.cpu_shares));
        assert_eq!(
            shares,
            [
                "/n/kubepods/burstable Some(1024)",
                "/n/kubepods/besteffort Some(2)"
            ]
        );
    }

    #[test]
    fn what_the_node_cannot_do_without_is_killed_last() {
        let pod = crate::fixtures::pod(json!({"priorityClassName": "system-node-critical"}));
        assert_eq!(oom_score_adj(&pod, &Container::default(), 8 << 30), -997);
    }
}
