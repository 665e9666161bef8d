//! What a pod is kept from: system calls, the node's users, and more disk than it asked for.

use keelson_harness::{Result, Scenario};
use serde_json::json;

use super::{create, event, idle, phase, shell, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside("pods-confined", confined),
    Scenario::beside("pods-with-own-users", own_users),
];

fn confined(world: &World) -> Result<()> {
    let kubectl = world.namespace("confined")?;
    let mut spec = idle(world)?;
    spec["securityContext"] =
        json!({ "seccompProfile": { "type": "RuntimeDefault" }, "runAsUser": 1000 });
    spec["volumes"] = json!([
        { "name": "site", "image": { "reference": world.image("nginx:1")? } },
        { "name": "small", "emptyDir": { "sizeLimit": "1Mi" } },
    ]);
    spec["containers"][0]["volumeMounts"] = json!([
        { "name": "site", "mountPath": "/site" },
        { "name": "small", "mountPath": "/small", "subPath": "a/b" },
    ]);
    let script = "until [ -e /small/go ]; do sleep 1; done; head -c 2000000 /dev/urandom > /small/much; sleep 3600";
    spec["containers"][0]["command"] = json!(["sh", "-c", script]);
    create(&kubectl, "held", spec)?;
    phase(&kubectl, "held", "Running")?;
    let seen = shell(
        &kubectl,
        "held",
        "grep Seccomp: /proc/1/status; unshare -U true || cat /site/usr/share/nginx/html/*; touch /small/go",
    )?;
    assert_eq!(seen, "Seccomp:\t2\nhello from version 1");
    event(
        &kubectl,
        "held",
        "Evicted",
        "Usage of EmptyDir volume \"small\" exceeds the limit \"1Mi\"",
    )?;
    shows(&kubectl, "held", "/status/reason", &json!("Evicted"))?;
    kubectl.run("delete pod held").map(drop)
}

fn own_users(world: &World) -> Result<()> {
    let kubectl = world.namespace("own-users")?;
    let spec = json!({ "hostUsers": false, "nodeName": "node-1", "volumes": [{ "name": "data", "emptyDir": {} }],
        "containers": [{ "name": "main", "image": world.image("nginx:1")?,
            "readinessProbe": { "httpGet": { "port": 80 }, "periodSeconds": 1 },
            "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }] });
    create(&kubectl, "web", spec)?;
    if kubectl.get("node node-1")?["status"]["runtimeHandlers"][0]["features"]["userNamespaces"]
        == true
    {
        shows(
            &kubectl,
            "web",
            "/status/containerStatuses/0/ready",
            &json!(true),
        )?;
        let ids = shell(&kubectl, "web", "cat /proc/self/uid_map")?;
        assert!(
            matches!(ids.split_whitespace().collect::<Vec<_>>()[..], ["0", first, "65536"] if first != "0"),
            "{ids}"
        );
        let script = "touch /data/x /etc/x; stat -Lc %u /data/x /etc/x /bin/sh /var/run/secrets/*/*/token | uniq";
        assert_eq!(
            shell(&kubectl, "web", script)?,
            "0",
            "all belongs to the pod's root"
        );
    } else {
        event(
            &kubectl,
            "web",
            "FailedCreatePodSandBox",
            "does not support user namespaces",
        )?;
    }
    let metrics = kubectl.run("get --raw=/api/v1/nodes/node-1/proxy/metrics")?;
    let count = |name: &str| {
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
    };
    assert!(
        count("kubelet_started_user_namespaced_pods_total") > Some(0),
        "{metrics}"
    );
    assert!(
        count("kubelet_started_user_namespaced_pods_errors_total").is_some(),
        "{metrics}"
    );
    kubectl.run("delete pod web").map(drop)
}
