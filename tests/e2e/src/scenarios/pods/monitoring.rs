//! What Prometheus and its like read from a node.

use keelson_harness::{Result, Scenario, eventually};
use serde_json::{Value, json};

use super::{create, idle, ready};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside("pods-are-monitored", monitored)];

fn monitored(world: &World) -> Result<()> {
    let kubectl = world.namespace("monitored")?;
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    let mut spec = idle(world)?;
    spec["volumes"] = json!([
        { "name": "data", "ephemeral": { "volumeClaimTemplate": { "spec": claim } } },
        { "name": "scratch", "emptyDir": {} },
    ]);
    let main = &mut spec["containers"][0];
    main["command"] = json!([
        "sh",
        "-c",
        "head -c 1048576 /dev/urandom > /scratch/f; touch /tmp/up; exec sleep 3600"
    ]);
    main["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }, { "name": "scratch", "mountPath": "/scratch" }]);
    main["resources"] = json!({ "limits": { "memory": "64Mi" } });
    main["readinessProbe"] = json!({ "exec": { "command": ["cat", "/tmp/up"] }, "periodSeconds": 2, "timeoutSeconds": 60 });
    create(&kubectl, "watched", spec)?;
    ready(&kubectl, "pod/watched")?;
    let node = kubectl.run("get pod watched --output=jsonpath={.spec.nodeName}")?;
    let page = |path: &str| {
        kubectl
            .api
            .call("GET", &format!("/api/v1/nodes/{node}/proxy/{path}"), None)
    };

    eventually("the summary tells what the pod has written", || {
        let summary = page("stats/summary")?;
        let pod = one(&summary["pods"], "/podRef/name", "watched")?;
        assert_eq!(pod["network"]["name"], "eth0");
        assert!(
            pod["memory"]["availableBytes"].as_u64() < Some(64 << 20)
                && pod["memory"]["rssBytes"].is_u64(),
            "{pod}"
        );
        assert_eq!(
            one(&pod["volume"], "/name", "data")?["pvcRef"]["name"],
            "watched-data"
        );
        let used = [
            &one(&pod["volume"], "/name", "scratch")?["usedBytes"],
            &pod["ephemeral-storage"]["usedBytes"],
        ];
        if used.iter().all(|bytes| bytes.as_u64() >= Some(1 << 20)) {
            Ok(())
        } else {
            Err(pod.to_string().into())
        }
    })?;
    assert_eq!(page("configz")?["kubeletconfig"]["maxPods"], 110);

    let pages = [
        ("metrics", &["kubelet_volume_stats_available_bytes"][..]),
        ("metrics/probes", &["prober_probe_total"]),
        ("metrics/resource", &["pod_memory_working_set_bytes"]),
        (
            "metrics/cadvisor",
            &[
                "container_memory_rss",
                "container_network_receive_bytes_total",
            ],
        ),
    ];
    for (path, names) in pages {
        let text = kubectl.run(&format!("get --raw=/api/v1/nodes/{node}/proxy/{path}"))?;
        for name in names {
            let is_told =
                |line: &str| line.starts_with(name) && line.contains("namespace=\"monitored\"");
            assert!(text.lines().any(is_told), "no {name} in {path}: {text}");
        }
    }
    let text = kubectl.run(&format!(
        "get --raw=/api/v1/nodes/{node}/proxy/metrics/cadvisor"
    ))?;
    for name in [
        "container_cpu_usage_seconds_total",
        "container_memory_working_set_bytes",
    ] {
        let of_cgroups = || {
            text.lines()
                .filter(|line| line.starts_with(&format!("{name}{{container=\"\",")))
        };
        for labels in [
            r#"id="/",image="""#,
            r#"image="",name="",namespace="monitored",pod="watched""#,
        ] {
            assert_eq!(
                of_cgroups().filter(|line| line.contains(labels)).count(),
                1,
                "{name} {labels}: {text}"
            );
        }
    }
    kubectl.run("delete pod watched --wait=false").map(drop)
}

fn one<'a>(list: &'a Value, pointer: &str, wanted: &str) -> Result<&'a Value> {
    let found = list
        .as_array()
        .into_iter()
        .flatten()
        .find(|item| item.pointer(pointer) == Some(&json!(wanted)));
    found.ok_or_else(|| format!("no {wanted} in {list}").into())
}
