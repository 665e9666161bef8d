//! A pod's generation, its variables, a volume made of an image, and what it is told when it has to
//! make room.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_harness::Result;
use serde_json::{Value, json};

use super::collection::{MERGE, STRATEGIC, condition, is_true, merged};
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    (
        "pod generation should start at 1 and increment per update",
        the_spec_has_generations,
    ),
    (
        "custom-set generation on new pods and graceful delete",
        a_deletion_is_a_generation,
    ),
    ("issue 500 podspec updates", the_node_catches_up),
    (
        "ConfigMap should be consumable as environment variable names with various prefixes",
        |stage| {
            stage.put(
                "ConfigMap",
                "source",
                json!({ "data": { "key-1": "value" } }),
            )?;
            any_prefix_will_do(stage, "configMapRef")
        },
    ),
    (
        "Secrets should be consumable as environment variable names",
        |stage| {
            stage.put(
                "Secret",
                "source",
                json!({ "data": { "key-1": BASE64_STANDARD.encode("value\n") } }),
            )?;
            any_prefix_will_do(stage, "secretRef")
        },
    ),
    ("should provide hostIPs as an env var", the_host_is_known),
    (
        "ImageVolume should succeed with pod and pull policy of Always",
        an_image_is_mounted,
    ),
    (
        "validates pod disruption condition is added to the preempted pod",
        a_victim_is_told,
    ),
];

fn observed(stage: &Stage, name: &str, generation: u64) -> Result<()> {
    let pod = stage.all("Pod").until(name, |pod| {
        pod["status"]["observedGeneration"].as_u64() >= Some(generation)
    })?;
    assert_eq!(pod["metadata"]["generation"], generation);
    Ok(())
}

fn the_spec_has_generations(stage: &Stage) -> Result<()> {
    let mut pod = stage.pod("sleep 3600")?;
    pod["spec"]["initContainers"] =
        json!([{ "name": "first", "image": stage.world.image("busybox:1")? }]);
    pod["spec"]["activeDeadlineSeconds"] = 6_000.into();
    pod["metadata"]["annotations"] = json!({ "note": "old" });
    assert_eq!(stage.start("changing", pod)?["metadata"]["generation"], 1);
    // The suite drops the default tolerations, and counts on admission to put them back.
    let toleration =
        json!({ "key": "rain", "operator": "Equal", "value": "heavy", "effect": "NoSchedule" });
    for (pointer, value, generation) in [
        ("/metadata/name", json!("changing"), 1),
        ("/spec/tolerations", json!([toleration]), 2),
        ("/spec/activeDeadlineSeconds", json!(5_000), 3),
        (
            "/spec/containers/0/image",
            json!(stage.world.image("nginx:1")?),
            4,
        ),
        (
            "/spec/initContainers/0/image",
            json!(stage.world.image("peer:1")?),
            5,
        ),
        ("/metadata/annotations", json!({ "note": "new" }), 5),
        ("/metadata/generation", json!(1), 5),
    ] {
        let change = |pod: &mut Value| {
            *pod.pointer_mut(pointer).expect("the pod has the field") = value.clone()
        };
        assert_eq!(
            stage.all("Pod").update("changing", change)?["metadata"]["generation"],
            generation,
            "{pointer}"
        );
        observed(stage, "changing", generation)?;
    }
    Ok(())
}

fn a_deletion_is_a_generation(stage: &Stage) -> Result<()> {
    let pods = stage.all("Pod");
    let pod = merged(
        stage.pod("sleep 3600")?,
        json!({ "metadata": { "generation": 100 } }),
    );
    assert_eq!(stage.start("leaving", pod)?["metadata"]["generation"], 1);
    assert_eq!(
        pods.delete("leaving?gracePeriodSeconds=600")?["metadata"]["generation"],
        2
    );
    assert_eq!(pods.get("leaving")?["metadata"]["generation"], 2);
    pods.delete("leaving?gracePeriodSeconds=0").map(drop)
}

/// The suite makes 500 generations, two a second. Patches come faster, and meet no conflict with
/// the node's reports.
fn the_node_catches_up(stage: &Stage) -> Result<()> {
    const GENERATIONS: u64 = 100;
    let deadline =
        |generation: u64| json!({ "spec": { "activeDeadlineSeconds": 5_000 - generation } });
    stage.start("hurried", merged(stage.pod("sleep 3600")?, deadline(1)))?;
    let pods = stage.all("Pod");
    for generation in 2..=GENERATIONS {
        pods.patch("hurried", MERGE, &deadline(generation))?;
    }
    observed(stage, "hurried", GENERATIONS)
}

/// The pod when it has ended, and the lines that `env` printed in it.
fn environment(stage: &Stage, field: &str, sources: Value) -> Result<(Value, Vec<String>)> {
    let mut pod = merged(
        stage.pod("env")?,
        json!({ "spec": { "restartPolicy": "Never" } }),
    );
    // Debian's shell drops variables whose names it cannot spell.
    pod["spec"]["containers"][0]["command"] = json!(["env"]);
    pod["spec"]["containers"][0][field] = sources;
    stage.put("Pod", "telling", pod)?;
    let pod = stage
        .all("Pod")
        .until("telling", |pod| pod["status"]["phase"] == "Succeeded")?;
    Ok((
        pod,
        stage
            .kubectl
            .run("logs telling")?
            .lines()
            .map(str::to_owned)
            .collect(),
    ))
}

fn any_prefix_will_do(stage: &Stage, reference: &str) -> Result<()> {
    const PREFIXES: [&str; 5] = ["", "1-", "$_-", "ABC_", "#@!"];
    let sources =
        PREFIXES.map(|prefix| json!({ "prefix": prefix, reference: { "name": "source" } }));
    let (_, variables) = environment(stage, "envFrom", sources.into())?;
    for prefix in PREFIXES {
        assert!(
            variables.contains(&format!("{prefix}key-1=value")),
            "none begins with {prefix}: {variables:?}"
        );
    }
    Ok(())
}

fn the_host_is_known(stage: &Stage) -> Result<()> {
    const FIELDS: [&str; 2] = ["hostIP", "hostIPs"];
    let source = |field| json!({ "name": field, "valueFrom": { "fieldRef": { "fieldPath": format!("status.{field}") } } });
    let (pod, variables) = environment(stage, "env", FIELDS.map(source).into())?;
    let address = pod["status"]["hostIP"]
        .as_str()
        .ok_or("a pod that ran has a host")?;
    for field in FIELDS {
        assert!(
            variables.contains(&format!("{field}={address}")),
            "{field} is not {address}: {variables:?}"
        );
    }
    Ok(())
}

fn an_image_is_mounted(stage: &Stage) -> Result<()> {
    let mut pod = stage.pod("sleep 3600")?;
    let image = json!({ "reference": stage.world.image("nginx:2")?, "pullPolicy": "Always" });
    pod["spec"]["volumes"] = json!([{ "name": "site", "image": image }]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{ "name": "site", "mountPath": "/site" }]);
    stage.start("reader", pod)?;
    assert_eq!(
        stage.shell(
            "reader",
            "main",
            "cat /site/usr/share/nginx/html/index.html"
        )?,
        "hello from version 2\n"
    );
    Ok(())
}

/// Two pods want the one piece of a made-up resource. Both rank below the pods of other scenarios.
fn a_victim_is_told(stage: &Stage) -> Result<()> {
    const NODE: &str = "node-3";
    let (pods, piece) = (
        stage.all("Pod"),
        |count: Value| json!({ "example.com/dock": count }),
    );
    let offer = |count: Value| {
        let status =
            json!({ "status": { "capacity": piece(count.clone()), "allocatable": piece(count) } });
        stage
            .all("Node")
            .patch(&format!("{NODE}/status"), STRATEGIC, &status)
    };
    let ranking = |priority: i32| -> Result<Value> {
        let class = format!("{}{priority}", stage.name);
        stage.put("PriorityClass", &class, json!({ "value": priority }))?;
        let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [NODE] }] });
        let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } });
        let mut pod = stage.pod("sleep 3600")?;
        pod["spec"]["containers"][0]["resources"] = json!({ "limits": piece("1".into()) });
        Ok(merged(
            pod,
            json!({ "spec": { "priorityClassName": class, "affinity": { "nodeAffinity": required } } }),
        ))
    };
    offer("1".into())?;
    stage.start(
        "victim",
        merged(
            ranking(-2)?,
            json!({ "metadata": { "finalizers": ["example.com/held"] } }),
        ),
    )?;
    stage.put("Pod", "stronger", ranking(-1)?)?;
    let victim = pods.until("victim", |pod| {
        pod["metadata"]["deletionTimestamp"].is_string()
    })?;
    assert!(is_true(&victim, "DisruptionTarget"), "{victim}");
    // The node's last report must keep it.
    let victim = pods.until("victim", |pod| pod["status"]["phase"] != "Running")?;
    assert!(condition(&victim, "DisruptionTarget").is_some(), "{victim}");
    pods.update("victim", |pod| pod["metadata"]["finalizers"] = json!([]))?;
    offer(Value::Null).map(drop)
}
