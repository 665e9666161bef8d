//! A plan fails exactly when kubectl's dry run of the same command line does, and names the same
//! objects.

use std::collections::BTreeSet;

use keelson_harness::{Kubectl, Result, eventually};
use serde_json::{Value, json};

use super::promises::{NAMESPACE, core, foresees, object, pod_spec, web, workload};
use super::{World, items, keelson};

pub fn run(world: &World) -> Result<()> {
    let kubectl = world.namespace(NAMESPACE)?;
    of_files(world, &kubectl)?;
    of_drains(world, &kubectl)?;
    of_deletions(world, &kubectl)
}

fn agree(
    world: &World,
    kubectl: &Kubectl,
    words: &str,
    input: Option<&str>,
    succeeds: bool,
) -> Result<()> {
    let is_drain = words.starts_with("drain");
    let real = kubectl.attempt(
        &format!(
            "{words} --dry-run=server {}",
            if is_drain { "" } else { "-o name" }
        ),
        input,
    )?;
    let plan = keelson(
        world,
        &format!("plan {words} -n {NAMESPACE} -o json"),
        input,
    )?;
    assert_eq!(
        [real.succeeded(), plan.succeeded()],
        [succeeds; 2],
        "{words}: {real:?} {plan:?}"
    );
    if succeeds && !is_drain {
        let report: Value = serde_json::from_str(&plan.stdout)?;
        let planned = BTreeSet::from_iter(
            items(&report, "effects")
                .iter()
                .filter_map(|it| it["object"]["name"].as_str()),
        );
        assert_eq!(
            planned,
            real.stdout
                .lines()
                .filter_map(|line| line.split('/').nth(1))
                .collect(),
            "{words}"
        );
    }
    Ok(())
}

fn map(name: &str, value: &str) -> Value {
    core(
        "ConfigMap",
        name,
        json!({ "metadata": { "labels": { "map": name } }, "data": { "a": value } }),
    )
}

fn of_files(world: &World, kubectl: &Kubectl) -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::create_dir(directory.path().join("inner"))?;
    for (file, name) in [
        ("a.yaml", "a"),
        (".b.json", "b"),
        ("C.YAML", "c"),
        ("inner/d.yml", "d"),
    ] {
        std::fs::write(directory.path().join(file), map(name, "1").to_string())?;
    }
    for flags in ["", "-R", "-R -l map=d"] {
        agree(
            world,
            kubectl,
            &format!("apply -f {} {flags}", directory.path().display()),
            None,
            true,
        )?;
    }
    kubectl.feed(
        "apply --server-side --field-manager=other -f -",
        &map("a", "1").to_string(),
    )?;
    let elsewhere =
        |kind: &str| core(kind, "b", json!({ "metadata": { "namespace": "default" } })).to_string();
    let large = map("large", &"a".repeat(300_000)).to_string();
    let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": { "type": "object" } } });
    let spec = json!({ "group": "a.test", "scope": "Cluster", "names": { "kind": "Toy", "plural": "toys" }, "versions": [version] });
    let definition = object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        "toys.a.test",
        json!({ "spec": spec }),
    );
    for (flags, input, succeeds) in [
        (
            "",
            format!("{:#}\n{:#}", map("a", "2"), map("b", "1")),
            true,
        ),
        (
            "",
            json!({ "apiVersion": "v1", "kind": "ConfigMapList", "items": [map("b", "1")] })
                .to_string(),
            true,
        ),
        ("", elsewhere("ConfigMap"), false),
        ("", elsewhere("Namespace"), true),
        (
            "",
            format!("{definition}{}", object("a.test/v1", "Toy", "a", json!({}))),
            false,
        ),
        ("", large.clone(), false),
        ("--server-side", large, true),
        ("--server-side", map("a", "2").to_string(), false),
        (
            "--server-side --force-conflicts",
            map("a", "2").to_string(),
            true,
        ),
    ] {
        agree(
            world,
            kubectl,
            &format!("apply -f - {flags}"),
            Some(&input),
            succeeds,
        )?;
    }
    Ok(())
}

fn of_drains(world: &World, kubectl: &Kubectl) -> Result<()> {
    let spec = pod_spec(
        json!({}),
        json!({ "volumes": [{ "name": "scratch", "emptyDir": {} }] }),
    );
    let objects = format!(
        "{}{}",
        core("Pod", "bare", json!({ "spec": spec })),
        workload("DaemonSet", "agent", json!({}), json!({}))
    );
    eventually("both pods have a node", || {
        kubectl.feed("apply -f -", &objects)?;
        let pods = kubectl.get("pods --field-selector=spec.nodeName=node-1")?;
        if items(&pods, "items").len() == 2 {
            Ok(())
        } else {
            Err(pods.to_string().into())
        }
    })?;
    for (flags, succeeds) in [
        ("--ignore-daemonsets --force", false),
        ("--ignore-daemonsets --delete-emptydir-data", false),
        (
            "--ignore-daemonsets=false --force --delete-emptydir-data",
            false,
        ),
        (
            "--ignore-daemonsets --force --delete-emptydir-data=true --timeout=1m --grace-period -1",
            true,
        ),
        ("--ignore-daemonsets --pod-selector=app", true),
    ] {
        agree(
            world,
            kubectl,
            &format!("drain node-1 {flags}"),
            None,
            succeeds,
        )?;
    }
    Ok(())
}

fn of_deletions(world: &World, kubectl: &Kubectl) -> Result<()> {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    let claim = core("PersistentVolumeClaim", "data", json!({ "spec": spec }));
    let user = web(
        json!({}),
        json!({ "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }] }),
    );
    kubectl.feed("apply -f -", &format!("{claim}{user}{}", map("b", "1")))?;
    for (words, succeeds) in [
        ("cm a b", true),
        ("cm/a cm/none", false),
        ("cm/none cm/a --ignore-not-found", true),
        ("cm,secret -l map", true),
        ("cm -l none", true),
        ("cm --all", true),
        ("cm", false),
        ("deployment web --cascade=orphan", true),
    ] {
        agree(world, kubectl, &format!("delete {words}"), None, succeeds)?;
    }
    eventually("the pod holds the claim", || {
        foresees(world, "delete pvc/data", &[], "StaysTerminating data")
    })?;
    foresees(world, "delete -f -", &[claim, user], "Deleted data")
}
