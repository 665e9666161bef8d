//! What a cluster with no option set keeps closed: pods behind a stalled proxy, a kubeconfig's
//! file, and a removed worker's Secrets.

use keelson_harness::{Machine, Result, Scenario, eventually, program};
use serde_json::{Value, json};

use super::World;
use super::machines::{IMAGE, create, get, load_image, on_machines, until};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart("safe-defaults", on_two_machines)];

const PASSWORD: &str = "a-word-of-the-secret";

fn on_two_machines() -> Result<()> {
    on_machines(["alpha", "beta"], |_, [server, worker]| {
        server.up()?;
        worker.join(server, "worker")?;
        load_image(worker)?;
        a_kubeconfig_is_private(server)?;
        a_pod_waits_for_its_policies(server, worker)?;
        a_removed_worker_keeps_no_secret(server, worker)
    })
}

/// Returns a pod on the worker that has the values of the Secret `db` in its environment, if that
/// exists.
fn pod(name: &str) -> Value {
    let container = json!({ "name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "1d"],
        "envFrom": [{ "secretRef": { "name": "db", "optional": true } }] });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": { "nodeName": "beta", "terminationGracePeriodSeconds": 0, "containers": [container] } })
}

fn run_pod(server: &Machine, name: &str) -> Result<()> {
    eventually("the pod is created", || create(server, &pod(name)))?;
    server
        .kubectl(&format!(
            "wait pod/{name} --for=condition=Ready --timeout=120s"
        ))
        .map(drop)
}

fn a_kubeconfig_is_private(server: &Machine) -> Result<()> {
    let (keelson, root) = (program("keelson")?, server.cluster.root().display());
    let line = format!(
        "umask 022; '{}' kubeconfig --root={root} >{root}/own; stat -c %a {root}/own",
        keelson.display()
    );
    assert_eq!(server.shell(&line)?, "600\n");
    Ok(())
}

fn a_pod_waits_for_its_policies(server: &Machine, worker: &Machine) -> Result<()> {
    let policy = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "closed" },
        "spec": { "podSelector": {}, "policyTypes": ["Ingress"] } });
    run_pod(server, "first")?;
    let runtime = format!("{}/run/keelson/beta", worker.cluster.root().display());
    eventually("the proxy knows that there is no policy", || {
        worker.shell(&format!("test ! -e {runtime}/proxy/policies.sock"))
    })?;

    // The proxy misses the cluster's first one.
    worker.suspend("nodeproxy")?;
    create(server, &policy)?;
    create(server, &pod("second"))?;
    let events =
        "get events --field-selector=involvedObject.name=second --output=jsonpath={..reason}";
    until(1, "WaitingForNetworkPolicy", || server.kubectl(events))?;
    assert!(!server.kubectl(events)?.contains("Started"));
    assert_eq!(get(server, "pod second")?["status"]["phase"], "Pending");
    worker.resume()?;
    server
        .kubectl("wait pod/second --for=condition=Ready --timeout=120s")
        .map(drop)
}

fn a_removed_worker_keeps_no_secret(server: &Machine, worker: &Machine) -> Result<()> {
    let search = || {
        worker.shell(&format!(
            "grep -rlF {PASSWORD} {}/var/lib || true",
            worker.cluster.root().display()
        ))
    };
    server.kubectl(&format!(
        "create secret generic db --from-literal=PASSWORD={PASSWORD}"
    ))?;
    run_pod(server, "reader")?;
    assert!(
        search()?.contains("meta.db"),
        "the search misses containerd's database"
    );
    server.keelson("node", &["remove", "beta", "--force"])?;
    eventually("the worker has stopped", || {
        match worker.cluster.processes()? {
            left if left.is_empty() => Ok(()),
            left => Err(left.join(", ").into()),
        }
    })?;
    until(0, "/", search)?;

    // The image that was loaded by hand is still there.
    worker.join(server, "worker")?;
    run_pod(server, "later")
}
