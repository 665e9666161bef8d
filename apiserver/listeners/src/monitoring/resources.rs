//! kube-scheduler's `/metrics/resources`: what each pod requests, and its limits (KEP-1748).
//!
//! The page is made here, from the watch cache. The scheduler keeps no limits, and its own port
//! asks for no credentials.

use std::fmt::Write as _;

use apiserver_cluster::Cluster;
use apiserver_validation::amounts;
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_process::BoxError;
use serde_json::Value;
use tokio::sync::Semaphore;

pub(super) const PATH: &str = "/metrics/resources";
/// Each metric with its help, and the list of a container's resources that it sums.
const METRICS: [(&str, &str, &str); 2] = [
    (
        "kube_pod_resource_limit",
        "The limit of a pod as a whole, for each resource",
        "limits",
    ),
    (
        "kube_pod_resource_request",
        "What a pod as a whole requests, for each resource",
        "requests",
    ),
];

/// It reads all pods, so one page is made at a time.
pub(super) async fn page(cluster: &Cluster) -> Result<String, BoxError> {
    static TURNS: Semaphore = Semaphore::const_new(1);
    let turn = TURNS.acquire().await?;
    let pods = cluster.snapshot("", "pods").ok_or("pods are not served")?;
    let write = move || {
        (
            write(pods.in_namespace("").filter_map(|pod| pod.value().ok())),
            turn,
        )
            .0
    };
    Ok(keelson_process::spawn_blocking(write).await?)
}

fn write(pods: impl Iterator<Item = Value>) -> String {
    let mut texts =
        METRICS.map(|(name, help, _)| format!("# HELP {name} {help}\n# TYPE {name} gauge\n"));
    for pod in pods {
        let (spec, namespace, name) = (pod.sub("spec"), meta::namespace(&pod), meta::name(&pod));
        let node = spec.text("nodeName");
        if !node.is_empty() && matches!(pod.sub("status").text("phase"), "Succeeded" | "Failed") {
            continue;
        }
        let priority = spec
            .int("priority")
            .map(|priority| priority.to_string())
            .unwrap_or_default();
        // The scheduler name needs escaping: it is the only one of these values that is not
        // validated as a name.
        let scheduler = spec
            .text("schedulerName")
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', r"\n");
        for ((metric, _, list), text) in METRICS.iter().zip(&mut texts) {
            for (resource, amount) in total(spec, list) {
                let (unit, amount) = (unit(&resource), amount.as_f64());
                let _ = writeln!(
                    text,
                    r#"{metric}{{namespace="{namespace}",node="{node}",pod="{name}",priority="{priority}",resource="{resource}",scheduler="{scheduler}",unit="{unit}"}} {amount}"#
                );
            }
        }
    }
    texts.concat()
}

/// Zeros are left out.
fn total(spec: &Value, list: &str) -> Amounts {
    let mut total = amounts::effective(spec, list);
    total.retain(|_, amount| !amount.is_zero());
    total
}

fn unit(resource: &str) -> &'static str {
    match resource {
        "cpu" => "cores",
        "memory" | "storage" | "ephemeral-storage" => "bytes",
        _ if resource.starts_with("hugepages-") => "bytes",
        _ if resource.starts_with("attachable-volumes-") => "integer",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_counts_with_its_overhead_until_it_has_ended() {
        let pod = |phase: &str| {
            let resources = json!({ "requests": { "cpu": "250m", "a.test/b": "0" }, "limits": { "memory": "1Ki" } });
            json!({ "metadata": { "namespace": "a", "name": "p" }, "status": { "phase": phase }, "spec": {
                "nodeName": "n", "priority": 0, "schedulerName": "s\"", "overhead": { "cpu": "1" },
                "containers": [{ "resources": resources }, { "resources": resources }] } })
        };
        let page = write([pod("Running"), pod("Failed")].into_iter());
        let labels = r#"namespace="a",node="n",pod="p",priority="0""#;
        let expected = [
            format!(
                r#"kube_pod_resource_limit{{{labels},resource="memory",scheduler="s\"",unit="bytes"}} 2048"#
            ),
            format!(
                r#"kube_pod_resource_request{{{labels},resource="cpu",scheduler="s\"",unit="cores"}} 1.5"#
            ),
        ];
        assert_eq!(
            page.lines()
                .filter(|line| !line.starts_with('#'))
                .collect::<Vec<_>>(),
            expected
        );
    }
}
