//! A whole cluster in 1 GiB holds large CustomResourceDefinitions, Helm's Secrets and a scanner's
//! reports, lists them in every form, starts again with them, and gives the memory back when they
//! are deleted.
//!
//! `CRDS` names a manifest with large CustomResourceDefinitions, which are copied into groups of
//! their own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use keelson_harness::{Api, Result, Scenario, eventually_within, side_by_side};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use super::World;
use super::steady::{on_one_node, restart_under_cap};

pub const LONG: [Scenario<World>; 1] = [Scenario::apart("large-objects", || {
    on_one_node(1, large_objects)
})];

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SECRETS: &str = "/api/v1/namespaces/large/secrets";
const REPORTS: &str = "/apis/scan.keelson.test/v1/namespaces/large/reports";
const FORMS: [(&str, &str); 3] = [
    ("table", "application/json;as=Table;v=v1;g=meta.k8s.io"),
    (
        "metadata",
        "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
    ),
    ("protobuf", "application/vnd.kubernetes.protobuf"),
];
const LISTS_AT_ONCE: usize = 4;
const MAX_MIB_OF_A_LIST: u64 = 50;
const MAX_MIB_OF_THE_STORE: u64 = 300;
const MAX_MIB_LEFT: u64 = 50;
const STORE: &str = "raftstore-member-1";
const TIMEOUT: Duration = Duration::from_secs(600);

fn large_objects(world: &mut World) -> Result<()> {
    let definitions = read_definitions(world)?;
    let cap = restart_under_cap(world, 1 << 30)?;
    let (kubectl, api) = (
        world.namespace("large")?,
        Api::new(&world.cluster.configuration().join("admin.kubeconfig"))?,
    );
    let new = report(world, "new")?;
    let processes = world.cluster.pids()?;

    fill(&api, &definitions)?;
    report(world, "filled")?;
    for path in [CRDS, SECRETS, REPORTS] {
        for (form, accept) in FORMS {
            list(world, &api, path, form, accept)?;
        }
    }
    list(
        world,
        &api,
        "/openapi/v2",
        "protobuf",
        "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
    )?;
    assert_eq!(world.cluster.pids()?, processes, "no process was restarted");
    check_store(world)?;

    for process in [STORE, "apiserver", "controllers"] {
        world.cluster.keelson("restart", &[process.to_owned()])?;
    }
    let secrets = eventually_within(TIMEOUT, "the Secrets are listed", || {
        kubectl.run("get secrets --field-selector=type=helm.sh/release.v1 --no-headers")
    })?;
    assert_eq!(secrets.lines().count(), 300);
    report(world, "restarted")?;
    let processes = world.cluster.pids()?;

    api.call("DELETE", "/api/v1/namespaces/large", None)?;
    kubectl.run("delete customresourcedefinitions --selector=large --wait=false")?;
    eventually_within(TIMEOUT, "everything is deleted", || {
        let left = kubectl
            .run("get customresourcedefinitions,namespaces --selector=large --output=name")?;
        if left.is_empty() {
            kubectl.refused("get namespace large", None)
        } else {
            Err(left.into())
        }
    })?;
    report(world, "deleted")?;
    let deleted = Instant::now();
    let returned = eventually_within(TIMEOUT, "the memory is given back", || {
        let now: u64 = anonymous_mib(world)?.values().sum();
        if now <= new + MAX_MIB_LEFT {
            Ok(())
        } else {
            Err(format!("{now} MiB, after {new} MiB when new").into())
        }
    });
    report(world, &format!("{} s later", deleted.elapsed().as_secs()))?;
    returned?;
    // The store's compaction of all those objects is the last thing that could take much memory.
    world.cluster.keelson("store", &["compact".to_owned()])?;
    world.cluster.keelson("store", &["defrag".to_owned()])?;
    check_store(world)?;
    assert_eq!(world.cluster.pids()?, processes, "no process was restarted");
    assert!(cap.killed_nothing()?);
    Ok(())
}

fn read_definitions(world: &World) -> Result<Vec<Value>> {
    let file = std::env::var("CRDS")
        .map_err(|_| "name a manifest with CustomResourceDefinitions in CRDS")?;
    let text = world.cluster.kubectl()?.run_words(&[
        "create",
        "--dry-run=client",
        "--output=json",
        "--filename",
        &file,
    ])?;
    let mut objects = serde_json::Deserializer::from_str(&text)
        .into_iter()
        .collect::<serde_json::Result<Vec<Value>>>()?;
    objects.retain(|object| object["kind"] == "CustomResourceDefinition");
    if objects.is_empty() {
        Err(format!("{file} has no CustomResourceDefinition").into())
    } else {
        Ok(objects)
    }
}

/// Creates 360 CustomResourceDefinitions, 300 Secrets of 1 MB that do not compress, and 900 reports
/// of 99 kB.
fn fill(api: &Api, definitions: &[Value]) -> Result<()> {
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let reports = json!({ "metadata": { "name": "reports.scan.keelson.test", "labels": { "large": "" } }, "spec": {
        "group": "scan.keelson.test", "scope": "Namespaced", "names": { "plural": "reports", "kind": "Report" },
        "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }] } });
    api.call("POST", CRDS, Some(&reports))?;
    for (number, original) in definitions.iter().cycle().take(360).enumerate() {
        let (mut copy, group) = (
            original.clone(),
            format!("g{}.keelson.test", number / definitions.len()),
        );
        let plural = original["spec"]["names"]["plural"]
            .as_str()
            .unwrap_or_default();
        copy["metadata"] =
            json!({ "name": format!("{plural}.{group}"), "labels": { "large": "" } });
        copy["spec"]["group"] = group.into();
        api.call("POST", CRDS, Some(&copy))?;
    }
    let (mut random, mut release) = (StdRng::seed_from_u64(1), vec![0; 1_000_000]);
    for _ in 0..300 {
        random.fill_bytes(&mut release);
        let data = json!({ "release": BASE64_STANDARD.encode(&release) });
        let secret = json!({ "metadata": { "generateName": "release-" }, "type": "helm.sh/release.v1", "data": data });
        api.call("POST", SECRETS, Some(&secret))?;
    }
    let property =
        |number| json!({ "name": format!("scanner:property{number}"), "value": "0123456789" });
    let component = |number| {
        json!({ "name": format!("lib{number}"), "version": format!("1.2.{number}"),
            "licenses": [{ "license": { "name": "GPL-2.0" } }], "properties": Value::from_iter((0..5).map(property)) })
    };
    let report = json!({ "apiVersion": "scan.keelson.test/v1", "kind": "Report", "metadata": { "generateName": "image-" },
        "components": Value::from_iter((0..283).map(component)) });
    (0..900).try_for_each(|_| api.call("POST", REPORTS, Some(&report)).map(drop))
}

/// Reads a list several times at once, and checks by how much the API server's peak memory exceeds
/// what it had before.
fn list(world: &World, api: &Api, path: &str, form: &str, accept: &str) -> Result<()> {
    let api = api.at(&api.address, TIMEOUT);
    // This resets the peak to the present size (proc_pid_clear_refs(5)).
    std::fs::write(
        format!("/proc/{}/clear_refs", world.cluster.pid_of("apiserver")?),
        "5",
    )?;
    let (before, began) = (mib(world, "apiserver", "VmRSS")?, Instant::now());
    let read = |_: &()| -> Result<u64> {
        let (reply, mut body) = api.begin("GET", path, &[("Accept", accept)], b"")?;
        if reply.code != 200 {
            return Err(format!("{form} of {path}: {}", reply.code).into());
        }
        Ok(std::io::copy(&mut body, &mut std::io::sink())?)
    };
    let lengths = side_by_side(LISTS_AT_ONCE, &[(); LISTS_AT_ONCE], read)
        .into_iter()
        .collect::<Result<Vec<u64>>>()?;
    let added = mib(world, "apiserver", "VmHWM")?.saturating_sub(before);
    println!(
        "{LISTS_AT_ONCE} times {form} of {path}: {} kB each, {:.1?}, {added} MiB more",
        lengths[0] / 1000,
        began.elapsed()
    );
    assert!(added <= MAX_MIB_OF_A_LIST * LISTS_AT_ONCE as u64);
    Ok(())
}

fn check_store(world: &World) -> Result<()> {
    let peak = mib(world, STORE, "VmHWM")?;
    println!("the store has had up to {peak} MiB");
    assert!(peak <= MAX_MIB_OF_THE_STORE);
    Ok(())
}

/// Prints the memory of each process, and returns the sum in MiB.
fn report(world: &World, stage: &str) -> Result<u64> {
    let processes = anonymous_mib(world)?;
    let sum = processes.values().sum();
    println!("{stage}: {sum} MiB, {processes:?}");
    Ok(sum)
}

/// Pages of files are left out, since the kernel takes them back when it needs them.
fn anonymous_mib(world: &World) -> Result<BTreeMap<String, u64>> {
    world
        .cluster
        .pids()?
        .into_iter()
        .map(|(name, pid)| Ok((name, mib_of(pid, "RssAnon")?)))
        .collect()
}

fn mib(world: &World, process: &str, field: &str) -> Result<u64> {
    mib_of(world.cluster.pid_of(process)?, field)
}

fn mib_of(pid: i32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1));
    Ok((kib
        .ok_or("the status of a process has its memory")?
        .parse::<u64>()?
        + 512)
        >> 10)
}
