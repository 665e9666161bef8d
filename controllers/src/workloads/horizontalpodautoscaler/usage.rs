//! What pods use, as the resource metrics API tells it.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use keelson_client::{Client, ListOptions, Resource};
use keelson_formats::durations;
use keelson_formats::quantity::Quantity;
use serde::{Deserialize, Serialize};

use super::count::{Sample, Samples};
use crate::objects::slim::{PodSpec, Resources};
use crate::objects::{Pod, meta};

/// metrics.k8s.io/v1beta1 PodMetrics.
#[derive(Debug, Deserialize, Serialize)]
struct PodMetrics {
    metadata: Metadata,
    timestamp: Timestamp,
    window: String,
    #[serde(default)]
    containers: Vec<ContainerMetrics>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Metadata {
    name: String,
    #[serde(default)]
    namespace: String,
}

#[derive(Debug, Deserialize, Serialize)]
struct ContainerMetrics {
    name: String,
    #[serde(default)]
    usage: BTreeMap<String, String>,
}

/// Which resource, and of one container only or of whole pods.
#[derive(Clone, Copy, Debug)]
pub struct Measured<'a> {
    pub resource: &'a str,
    pub container: Option<&'a str>,
}

/// What the pods of a selector use.
pub async fn read(
    client: &Client,
    namespace: &str,
    selector: &str,
    measured: Measured<'_>,
) -> Result<Samples, String> {
    let resource = Resource::new("metrics.k8s.io", "v1beta1", "pods");
    let options = ListOptions {
        label_selector: selector.to_owned(),
        ..Default::default()
    };
    let list = client
        .resource::<PodMetrics>(&resource, namespace)
        .list_once(&options)
        .await;
    let items = list
        .map_err(|error| format!("unable to fetch metrics from resource metrics API: {error}"))?
        .items;
    if items.is_empty() {
        return Err("no metrics returned from resource metrics API".to_owned());
    }
    samples(&items, measured)
}

/// A pod of which something is missing is left out.
fn samples(items: &[PodMetrics], measured: Measured<'_>) -> Result<Samples, String> {
    let mut samples = Samples::new();
    for pod in items {
        let containers: Vec<&ContainerMetrics> = match measured.container {
            None => pod.containers.iter().collect(),
            Some(name) => {
                let container = pod
                    .containers
                    .iter()
                    .find(|container| container.name == name);
                let missing = || {
                    let Metadata {
                        name: pod,
                        namespace,
                    } = &pod.metadata;
                    format!(
                        "failed to get container metrics: container {name} not present in metrics for pod {namespace}/{pod}"
                    )
                };
                vec![container.ok_or_else(missing)?]
            }
        };
        let used = containers
            .iter()
            .map(|container| milli(&container.usage, measured.resource));
        let Some(value) = used.sum::<Option<i64>>().filter(|_| !containers.is_empty()) else {
            continue;
        };
        let window = durations::parse(&pod.window).unwrap_or_default();
        samples.insert(
            pod.metadata.name.clone(),
            Sample {
                value,
                at: pod.timestamp,
                window,
            },
        );
    }
    Ok(samples)
}

fn milli(amounts: &BTreeMap<String, String>, resource: &str) -> Option<i64> {
    amounts
        .get(resource)?
        .parse::<Quantity>()
        .ok()
        .map(|amount| amount.milli_value())
}

/// What each pod requests, in thousandths. It says so as a whole, or all containers that count have
/// to.
pub fn requests(
    pods: &[Arc<Pod>],
    measured: Measured<'_>,
) -> Result<BTreeMap<String, i64>, String> {
    let asked = |of: &Resources| {
        Some(
            of.request(measured.resource)?
                .parse::<Quantity>()
                .ok()?
                .milli_value(),
        )
    };
    let mut requests = BTreeMap::new();
    for pod in pods {
        let name = meta::name(&pod.metadata);
        let whole = pod
            .spec
            .as_ref()
            .filter(|_| measured.container.is_none())
            .and_then(|spec| asked(&spec.resources));
        if let Some(whole) = whole {
            requests.insert(name.to_owned(), whole);
            continue;
        }
        let mut sum = 0;
        for container in pod.spec.iter().flat_map(PodSpec::lasting_containers) {
            if measured
                .container
                .is_some_and(|wanted| wanted != container.name)
            {
                continue;
            }
            sum += asked(&container.resources).ok_or_else(|| {
                format!(
                    "missing request for {} in container {} of Pod {name}",
                    measured.resource, container.name
                )
            })?;
        }
        requests.insert(name.to_owned(), sum);
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn containers_are_summed_or_told_apart() {
        let item = |name: &str, usage: serde_json::Value| {
            serde_json::from_value::<PodMetrics>(json!({
                "metadata": {"name": name, "namespace": "ns"}, "timestamp": "1970-01-01T00:00:09Z", "window": "10.25s",
                "containers": [{"name": "web", "usage": usage}, {"name": "log", "usage": {"cpu": "5000000n"}}],
            }))
            .expect("metrics")
        };
        let items = [item("a", json!({"cpu": "250m"})), item("b", json!({}))];
        let whole = samples(
            &items,
            Measured {
                resource: "cpu",
                container: None,
            },
        )
        .expect("samples");
        assert_eq!(whole.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(
            (whole["a"].value, whole["a"].window),
            (255, Duration::from_millis(10_250))
        );
        let log = samples(
            &items,
            Measured {
                resource: "cpu",
                container: Some("log"),
            },
        )
        .expect("samples");
        assert_eq!((log["a"].value, log["b"].value), (5, 5));
        let none = samples(
            &items,
            Measured {
                resource: "cpu",
                container: Some("x"),
            },
        )
        .expect_err("no such container");
        assert!(
            none.ends_with("container x not present in metrics for pod ns/a"),
            "{none}"
        );
    }

    #[test]
    fn sidecars_count_and_a_request_of_the_whole_pod_counts_instead() {
        let asks = |cpu| json!({"requests": {"cpu": cpu}});
        let mut pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"resources": asks("200m")}],
            "initContainers": [{"resources": asks("1")}, {"resources": asks("50m"), "restartPolicy": "Always"}]}});
        let of = |pod: &serde_json::Value| {
            let pods = [Arc::new(
                serde_json::from_value(pod.clone()).expect("a pod"),
            )];
            requests(
                &pods,
                Measured {
                    resource: "cpu",
                    container: None,
                },
            )
            .expect("requests")["a"]
        };
        assert_eq!(of(&pod), 250);
        pod["spec"]["resources"] = asks("2");
        assert_eq!(of(&pod), 2000);
    }

    #[test]
    fn every_container_that_counts_has_a_request() {
        let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [
            {"name": "web", "resources": {"requests": {"cpu": "200m"}}}, {"name": "log"}]}});
        let pods = [Arc::new(serde_json::from_value::<Pod>(pod).expect("a pod"))];
        let of = |container| {
            requests(
                &pods,
                Measured {
                    resource: "cpu",
                    container,
                },
            )
        };
        assert_eq!(of(Some("web")), Ok(BTreeMap::from([("a".to_owned(), 200)])));
        assert_eq!(
            of(None),
            Err("missing request for cpu in container log of Pod a".to_owned())
        );
    }
}
