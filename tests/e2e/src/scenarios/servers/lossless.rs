//! Rollouts and drains under load lose no request, although the application stops at once and has
//! no preStop hook.

use std::net::SocketAddr;

use keelson_harness::{Attempt, Fleet, Load, Machine, Result, eventually};
use serde_json::{Value, json};

use crate::scenarios::machines::{create, deployment, get, load_image, on_machines, refused};

const NODE_PORT: u16 = 30080;

pub fn quick() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |fleet, machines| {
        rollouts_and_drains(fleet, machines, 3, 1)
    })
}

pub fn long() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |fleet, machines| {
        rollouts_and_drains(fleet, machines, 100, 10)
    })
}

/// The Deployment `web`, whose pods are Ready when they listen.
pub fn probed_deployment(replicas: usize) -> Value {
    let mut web = deployment(replicas);
    web["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] =
        json!({ "tcpSocket": { "port": 80 }, "periodSeconds": 1, "timeoutSeconds": 10 });
    web
}

/// The name and the node of the only pod, once the others have gone.
pub fn only_pod(server: &Machine) -> Result<(String, String)> {
    eventually("one pod is left", || {
        match get(server, "pods")?["items"].as_array().map(Vec::as_slice) {
            Some([pod]) if pod["status"]["containerStatuses"][0]["ready"] == true => {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                Ok((
                    text(&pod["metadata"]["name"]),
                    text(&pod["spec"]["nodeName"]),
                ))
            }
            other => Err(format!("{other:?}").into()),
        }
    })
}

fn rollouts_and_drains(
    fleet: &Fleet,
    machines: &[Machine; 3],
    rollouts: usize,
    drains: usize,
) -> Result<()> {
    let server = &machines[0];
    server.up()?;
    // A second server, because each API server knows only its own proxies.
    machines[1].join(server, "server")?;
    machines[2].join(server, "worker")?;
    machines
        .iter()
        .try_for_each(|machine| load_image(machine).map(drop))?;
    create(server, &probed_deployment(3))?;
    server.kubectl(&format!(
        "create service nodeport web --tcp=80 --node-port={NODE_PORT}"
    ))?;
    server.kubectl("rollout status deployment/web --timeout=120s")?;
    let targets = machines
        .iter()
        .map(|machine| Ok(SocketAddr::new(machine.address.parse()?, NODE_PORT)));
    let targets: Vec<SocketAddr> = targets.collect::<Result<_>>()?;
    let load = fleet.on_the_wire(|| Load::start(&targets.repeat(2), Attempt::Request))?;

    for rollout in 0..rollouts {
        server.kubectl(&format!("set env deployment/web ROLLOUT={rollout}"))?;
        server.kubectl("rollout status deployment/web --timeout=120s")?;
    }
    server.kubectl("scale deployment/web --replicas=1")?;
    for _ in 0..drains {
        let (_, node) = only_pod(server)?;
        let printed = server.keelson("node", &["drain", &node])?;
        assert!(
            printed.contains("before its replacement is Ready"),
            "{printed}"
        );
        assert_ne!(only_pod(server)?.1, node);
        server.kubectl(&format!("uncordon {node}"))?;
    }

    // Without room elsewhere the pod stays, and the drain says why.
    let (pod, node) = only_pod(server)?;
    server.kubectl("cordon node-1 beta gamma")?;
    eventually("the drain names the cause", || {
        match server.keelson("node", &["drain", &node, "--timeout=0"]) {
            Err(error) if error.to_string().contains("there is no room for pod web-") => Ok(()),
            other => Err(format!("{other:?}").into()),
        }
    })?;
    refused(server.keelson("node", &["drain", "delta"]), "no node delta");
    empty_dirs_need_a_flag(server, &pod, &node)?;
    server.kubectl(&format!(
        "uncordon --selector=kubernetes.io/hostname!={node}"
    ))?;

    // Any client of the eviction API gets the same by an annotation, even against a budget that
    // allows no disruption.
    server.kubectl("annotate deployment/web keelson.dev/surge-on-eviction=true")?;
    server.kubectl("create poddisruptionbudget web --selector=app=web --min-available=1")?;
    server.kubectl(&format!("drain {node} --timeout=120s"))?;
    assert_ne!(only_pod(server)?.0, pod);
    assert_eq!(get(server, "deployment web")?["spec"]["replicas"], 1);

    let counts = load.finish()?;
    println!(
        "{rollouts} rollouts, {} drains: {} of {} requests lost",
        drains + 1,
        counts.failures.len(),
        counts.succeeded
    );
    assert_eq!(counts.failures, Vec::<String>::new());

    // Where a second pod must not run, the pod is evicted all the same, and the drain says so.
    server.kubectl("delete poddisruptionbudget web")?;
    server.kubectl(r#"patch deployment/web --patch={"spec":{"strategy":{"type":"Recreate","rollingUpdate":null}}}"#)?;
    let printed = server.keelson("node", &["drain", &only_pod(server)?.1])?;
    assert!(
        printed.contains("its Deployment has the strategy Recreate"),
        "{printed}"
    );
    Ok(())
}

/// A pod with an emptyDir is evicted only on request. It runs the image of `model`.
fn empty_dirs_need_a_flag(server: &Machine, model: &str, node: &str) -> Result<()> {
    let image = server.kubectl(&format!(
        "get pod {model} --output=jsonpath={{.spec.containers[0].image}}"
    ))?;
    let spec =
        json!({ "spec": { "nodeName": node, "volumes": [{ "name": "scratch", "emptyDir": {} }] } });
    server.kubectl(&format!("run scratch --image={image} --overrides={spec}"))?;
    refused(
        server.keelson("node", &["drain", node, "--force"]),
        "default/scratch",
    );
    let accepted = server.keelson(
        "node",
        &[
            "drain",
            node,
            "--force",
            "--delete-emptydir-data",
            "--timeout=0",
        ],
    );
    refused(accepted, "pods are still on");
    server
        .kubectl("delete pod scratch --grace-period=1 --ignore-not-found")
        .map(drop)
}
