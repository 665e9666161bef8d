//! What add-ons expect of a node that is the machine, asked for in the way in which they do.

use keelson_harness::{Result, eventually, run};
use serde_json::json;

use super::World;
use super::pods::{create, shell};

pub fn standard_paths(world: &World) -> Result<()> {
    let (kubectl, root) = (world.namespace("add-ons")?, world.cluster.root().display());
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    let mut volumes =
        vec![json!({ "name": "data", "ephemeral": { "volumeClaimTemplate": { "spec": claim } } })];
    let mut mounts = vec![json!({ "name": "data", "mountPath": "/data" })];
    for (name, path) in [
        ("pods", "/var/lib/kubelet/pods"),
        ("netns", "/var/run/netns"),
    ] {
        volumes.push(json!({ "name": name, "hostPath": { "path": path } }));
        mounts.push(json!({ "name": name, "mountPath": format!("/{name}"), "mountPropagation": "HostToContainer" }));
    }
    let command = ["sh", "-c", "echo kept >/data/file; exec sleep 3600"];
    let main = json!({ "name": "main", "image": world.image("busybox:1")?, "command": command, "volumeMounts": mounts });
    let spec = json!({ "hostPID": true, "terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [main] });
    eventually("a pod is created", || {
        create(&kubectl, "add-on", spec.clone())
    })?;
    kubectl.run("wait --for=condition=Ready pod/add-on --timeout=120s")?;
    let uid = kubectl.run("get pod add-on --output=jsonpath={.metadata.uid}")?;
    let on_the_machine = |script: &str| -> Result<String> {
        let output = run("sh", &["-ec", &format!("cd {root}; {script}")], None)?;
        if output.succeeded() {
            Ok(output.stdout)
        } else {
            Err(format!("{script}: {}", output.stderr).into())
        }
    };

    // Velero, Longhorn and Istio.
    eventually("the volume is found", || {
        shell(
            &kubectl,
            "add-on",
            &format!("grep kept /pods/{uid}/volumes/*/pvc-*/file"),
        )
    })?;
    shell(
        &kubectl,
        "add-on",
        "for p in /proc/[0-9]*; do tr '\\0' ' ' <$p/cmdline || :; echo; done | grep -x 'kubelet --root-dir=/var/lib/kubelet '",
    )?;
    let own = "$(stat -Lc %i /proc/self/ns/net)";
    let namespace = shell(
        &kubectl,
        "add-on",
        &format!("stat -c '%i %n' /netns/cni-* | sed -n \"s|^{own} /netns/||p\""),
    )?;
    on_the_machine(&format!(
        "grep -r /var/run/netns/{namespace}'\"' var/lib/keelson/nodes/node-1/cni/state"
    ))?;
    on_the_machine(&format!(
        "ls etc/cni/net.d/10-keelson.conflist var/lib/kubelet/pods/{uid}/volumes/*/pvc-*/file"
    ))?;

    // An empty request asks for all, and texts stand in a response as they are.
    for (method, text) in [
        ("RuntimeService/ListPodSandbox", uid.as_str()),
        ("RuntimeService/ListContainers", &uid),
        ("RuntimeService/ListContainerStats", &uid),
        ("ImageService/ListImages", "busybox:1"),
    ] {
        on_the_machine(&format!(
            "head -c 5 /dev/zero | curl -sS --noproxy '*' --http2-prior-knowledge --unix-socket run/keelson/cri/cri.sock \
             -H content-type:application/grpc --data-binary @- http://localhost/runtime.v1.{method} | grep -ac {text}"
        ))?;
    }
    let containers = on_the_machine(
        "ctr --address $PWD/run/containerd/containerd.sock --namespace k8s.io containers list",
    )?;
    assert!(
        containers.contains(namespace.trim_start_matches("cni-")),
        "{containers}"
    );

    kubectl.run("delete pod add-on")?;
    eventually("the namespace is gone", || {
        on_the_machine(&format!("[ ! -e /var/run/netns/{namespace} ]"))
    })
    .map(drop)
}
