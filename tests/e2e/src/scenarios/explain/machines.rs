//! `keelson trace` and `plan` through each of two servers, for every workload kind, with real pods
//! on a worker.

use std::collections::BTreeSet;

use keelson_harness::{Machine, Result, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::items;
use crate::scenarios::machines::{create, deployment, get, load_image, on_machines, until};

/// Each with an object of its name in lower case, and the span of the controller that creates its
/// pods.
const KINDS: [(&str, &str); 7] = [
    ("Deployment", "replicaset create pods"),
    ("ReplicaSet", "replicaset create pods"),
    ("ReplicationController", "replicaset create pods"),
    ("StatefulSet", "statefulset sync"),
    ("DaemonSet", "daemonset sync"),
    ("Job", "job sync"),
    ("CronJob", "job sync"),
];

/// Its pods prefer the worker.
fn workload(kind: &str) -> Value {
    let (name, mut object) = (kind.to_lowercase(), deployment(1));
    let mut template = object["spec"]["template"].take();
    template["metadata"]["labels"]["app"] = json!(name);
    let on_worker = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["gamma"] }] });
    template["spec"]["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
        json!([{ "weight": 100, "preference": on_worker }]);
    if kind.ends_with("Job") {
        template["spec"]["restartPolicy"] = "Never".into();
    }
    let (version, spec) = match kind {
        "ReplicationController" => ("v1", json!({ "template": template })),
        "Job" => (
            "batch/v1",
            json!({ "backoffLimit": 0, "template": template }),
        ),
        "CronJob" => {
            let job = json!({ "spec": { "backoffLimit": 0, "template": template } });
            (
                "batch/v1",
                json!({ "schedule": "@every 1s", "concurrencyPolicy": "Forbid", "jobTemplate": job }),
            )
        }
        _ => (
            "apps/v1",
            json!({ "selector": { "matchLabels": { "app": name } }, "template": template }),
        ),
    };
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// `plan` exits with 1 when something is stuck.
fn ask(server: &Machine, words: &str) -> Result<Value> {
    let (keelson, root) = (
        keelson_harness::program("keelson")?,
        server.cluster.root().display(),
    );
    let printed = server.shell(&format!(
        "'{}' {words} --root={root} -o json 2>{root}/errors || :",
        keelson.display()
    ))?;
    serde_json::from_str(&printed)
        .or_else(|_| Err(std::fs::read_to_string(format!("{root}/errors"))?.into()))
}

pub fn run() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, machines| {
        let [alpha, beta, worker] = &*machines;
        alpha.up()?;
        beta.join(alpha, "server")?;
        worker.join(alpha, "worker")?;
        machines
            .iter()
            .try_for_each(|machine| load_image(machine).map(drop))?;
        // The controllers and the scheduler lead on the other server.
        KINDS
            .iter()
            .try_for_each(|(kind, _)| create(beta, &workload(kind)).map(drop))?;
        until(KINDS.len() + 2, "Running", || alpha.kubectl("get pods"))?;
        traces([alpha, beta], worker)?;
        plans([alpha, beta])
    })
}

fn traces([alpha, beta]: [&Machine; 2], worker: &Machine) -> Result<()> {
    alpha.kubectl("create rolebinding reader --clusterrole=view --user=reader")?;
    for (kind, step) in KINDS {
        let object = format!("{0}/{0}", kind.to_lowercase());
        for (server, user) in [(alpha, "--as=reader"), (beta, "")] {
            eventually(
                &format!("{} has the whole trace of {object}", server.name),
                || {
                    let trace = ask(server, &format!("trace {object} {user}"))?;
                    let count = |name: &str| {
                        items(&trace, "spans")
                            .iter()
                            .filter(|span| span["name"] == name)
                            .count()
                    };
                    let pods = if kind == "DaemonSet" { 3 } else { 1 };
                    let is_whole = count(step) > 0
                        && count("raft commit") > 0
                        && count("start container") == pods;
                    let root = items(&trace, "spans")
                        .iter()
                        .find(|span| span["parent"].is_null());
                    match is_whole && root.is_some() && items(&trace, "notes").is_empty() {
                        true => Ok(()),
                        false => Err(trace.to_string().into()),
                    }
                },
            )?;
        }
    }
    let foreign = alpha.kubectl("get --raw=/keelson/v1/trace/spans");
    assert!(foreign.is_err_and(|error| error.to_string().contains("for API servers")));

    worker.signal("nodeagent", Signal::SIGSTOP)?;
    let printed = beta.keelson("trace", &["daemonset/daemonset"]);
    worker.signal("nodeagent", Signal::SIGCONT)?;
    let printed = printed?;
    assert!(
        printed.contains("Note: The spans of node gamma are missing: it does not respond."),
        "{printed}"
    );
    assert_eq!(printed.matches("start container").count(), 2, "{printed}");
    Ok(())
}

fn plans([alpha, beta]: [&Machine; 2]) -> Result<()> {
    // Its controllers and scheduler go to the other server meanwhile, and have to come back.
    beta.keelson("restart", &["apiserver"])?;
    alpha.kubectl(r#"patch cronjob cronjob --patch={"spec":{"suspend":true}}"#)?;
    let loses_quorum = |node: &str| {
        let plan = eventually("a plan is made", || ask(beta, &format!("plan lose {node}")))?;
        Result::Ok(
            items(&plan, "effects")
                .iter()
                .any(|effect| effect["type"] == "ControlPlaneLost"),
        )
    };
    assert!(
        loses_quorum("node-1")? && loses_quorum("beta")? && !loses_quorum("gamma")?,
        "one of two servers is no majority"
    );
    let names = |pods: &Value| -> BTreeSet<String> {
        items(pods, "items")
            .iter()
            .map(|pod| format!("{} {}", pod["metadata"]["name"], pod["metadata"]["uid"]))
            .collect()
    };
    for (action, done) in [
        (
            "drain gamma",
            "drain gamma --ignore-daemonsets --timeout=120s",
        ),
        (
            "delete daemonset/daemonset",
            "delete daemonset/daemonset --cascade=foreground",
        ),
    ] {
        let before = names(&get(alpha, "pods")?);
        let foreseen = |server: &Machine| {
            let plan = eventually("a plan is made", || ask(server, &format!("plan {action}")))?;
            let effects = items(&plan, "effects").iter();
            let mut effects: Vec<_> = effects
                .map(|it| (it["type"].to_string(), it["object"]["name"].to_string()))
                .collect();
            effects.sort();
            Result::Ok(effects)
        };
        let effects = foreseen(beta)?;
        assert_eq!(effects, foreseen(alpha)?);
        let of_type = |wanted: &str| -> Vec<&str> {
            effects
                .iter()
                .filter(|(found, _)| found.trim_matches('"') == wanted)
                .map(|(_, name)| &name[..])
                .collect()
        };
        assert!(!of_type("PodEnds").is_empty(), "{effects:?}");
        alpha.kubectl(done)?;
        eventually(&format!("{action} ends as foreseen: {effects:?}"), || {
            let now = names(&get(alpha, "pods --field-selector=status.phase=Running")?);
            let ended: Vec<&str> = before
                .difference(&now)
                .filter_map(|pod| pod.split(' ').next())
                .collect();
            let started = now.difference(&before).count();
            let is_foreseen = ended == of_type("PodEnds") && started == of_type("PodStarts").len();
            if is_foreseen {
                Ok(())
            } else {
                Err(format!("{ended:?} have ended, {started} started").into())
            }
        })?;
        if action.starts_with("drain") {
            assert!(!of_type("JobFails").is_empty(), "{effects:?}");
            until(of_type("JobFails").len(), "Failed", || {
                alpha.kubectl("get jobs")
            })?;
        }
    }
    Ok(())
}
