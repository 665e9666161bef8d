//! On three servers and two workers: an image that is pushed beside one from a registry, and an
//! upgrade of all machines.

use std::time::{Duration, Instant};

use keelson_e2e::scenarios::rollouts::{Release, set_up};
use keelson_harness::{
    Fleet, Image, Machine, REGISTRY_PASSWORD, REGISTRY_USER, Registry, Result, WIRE, digest,
    eventually, self_checking,
};
use serde_json::{Value, json};

use super::servers::summary;
use crate::table::Table;

const NODES: [&str; 5] = ["node-1", "node-2", "node-3", "worker-1", "worker-2"];
const ROUNDS: usize = 5;
const PODS: &str = "/api/v1/namespaces/default/pods";
/// Nothing listens at the registry of this name.
const PUSHED: &str = "127.0.0.1:1/app:1";
const POLL_PERIOD: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(120);

pub fn measure(table: &mut Table) -> Result<()> {
    let fleet = Fleet::new()?;
    let machines = NODES
        .iter()
        .map(|name| fleet.machine(name))
        .collect::<Result<Vec<_>>>()?;
    let server = &machines[0];
    for (index, machine) in machines.iter().enumerate() {
        let words = match index {
            0 => "up".to_owned(),
            1 | 2 => server.invitation("server")?,
            _ => server.invitation("worker")?,
        };
        set_up(
            machine,
            &format!("{words} --flag=nodeagent=--insecure-registry={WIRE}:5000"),
        )?;
    }
    images(&fleet, server, table)?;

    let release = Release::new()?;
    let package = release.pack(None)?;
    let time = timed(|| server.keelson("upgrade", &["--cluster", &package]))?;
    table.add(
        "`upgrade --cluster` of three servers and two workers",
        format!("{:.0} s", time.as_secs_f32()),
    );
    Ok(())
}

fn images(fleet: &Fleet, server: &Machine, table: &mut Table) -> Result<()> {
    let registry = fleet
        .on_the_wire(|| Registry::start(WIRE, 5000, &server.cluster.root().join("registry")))?;
    let logins = json!({ "auths": { registry.address(): { "username": REGISTRY_USER, "password": REGISTRY_PASSWORD } } });
    let secret = json!({
        "metadata": { "name": "pull" }, "type": "kubernetes.io/dockerconfigjson",
        "stringData": { ".dockerconfigjson": logins.to_string() },
    });
    server.within(|| {
        server.cluster.kubectl()?.api.call(
            "POST",
            "/api/v1/namespaces/default/secrets",
            Some(&secret),
        )
    })?;
    let file = server
        .cluster
        .root()
        .join("image.tar")
        .display()
        .to_string();
    let push = |archive: Vec<u8>| {
        std::fs::write(&file, archive)?;
        timed(|| server.keelson("images", &["push", &file]))
    };
    // Each text gives a new layer of 50 MB.
    let new_image = |text: String| self_checking(&format!("{text:5000}"));

    let mut rows = [
        "an image of 50 MB: `images push`",
        "  from there to a running pod on each of five nodes",
        "a new top layer of 1 MB, from `images push` to a running pod",
        "an image of 50 MB: a push to a registry",
        "  from there to a running pod on each of five nodes, by five pulls",
    ]
    .map(|name| (name, Vec::new()));
    for round in 0..ROUNDS {
        let (pushed, pulled) = (
            new_image(format!("pushed {round}"))?,
            new_image(format!("pulled {round}"))?,
        );
        let times = [
            push(pushed.as_docker_saves_it(PUSHED)?)?,
            run_pods(server, PUSHED, &NODES)?,
            push(with_top_layer(&pushed)?)? + run_pods(server, PUSHED, &NODES[4..])?,
            fleet.on_the_wire(|| timed(|| registry.push(&pulled, "app", "1")))?,
            run_pods(server, &format!("{}/app:1", registry.address()), &NODES)?,
        ];
        rows.iter_mut()
            .zip(times)
            .for_each(|((_, row), time)| row.push(time));
    }
    rows.into_iter()
        .for_each(|(name, times)| table.add(name, summary(times)));
    Ok(())
}

fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<Duration> {
    let started = Instant::now();
    work().map(|_| started.elapsed())
}

/// Returns the time until a pod runs on each of the nodes, and deletes the pods.
fn run_pods(server: &Machine, image: &str, nodes: &[&str]) -> Result<Duration> {
    server.within(|| {
        let api = server.cluster.kubectl()?.api;
        let count = |query: &str| -> Result<usize> {
            Ok(api.call("GET", &format!("{PODS}{query}"), None)?["items"].as_array().map_or(0, Vec::len))
        };
        let started = Instant::now();
        for node in nodes {
            let pod = json!({ "metadata": { "name": node }, "spec": {
                "nodeName": node, "terminationGracePeriodSeconds": 1, "imagePullSecrets": [{ "name": "pull" }],
                "containers": [{ "name": "main", "image": image, "imagePullPolicy": "Always", "command": ["sleep", "600"] }],
            } });
            api.call("POST", PODS, Some(&pod))?;
        }
        while count("?fieldSelector=status.phase%3DRunning")? < nodes.len() {
            if started.elapsed() > TIMEOUT {
                return Err(format!("the pods of {image} do not start").into());
            }
            std::thread::sleep(POLL_PERIOD);
        }
        let time = started.elapsed();
        api.call("DELETE", PODS, None)?;
        eventually("the pods are gone", || if count("")? == 0 { Ok(time) } else { Err("some are left".into()) })
    })
}

/// Returns what `docker save` writes of the image after one more step of its build.
fn with_top_layer(base: &Image) -> Result<Vec<u8>> {
    let top = archive(&[(
        "program",
        &Vec::from_iter(rand::random_iter::<u8>().take(1 << 20)),
    )])?;
    let mut config: Value = serde_json::from_slice(&base.configuration)?;
    config["rootfs"]["diff_ids"] = json!([digest(&base.layer), digest(&top)]);
    let manifest = json!([{ "Config": "config.json", "RepoTags": [PUSHED], "Layers": ["base.tar", "top.tar"] }]);
    archive(&[
        ("config.json", config.to_string().as_bytes()),
        ("base.tar", &base.layer),
        ("top.tar", &top),
        ("manifest.json", manifest.to_string().as_bytes()),
    ])
}

fn archive(files: &[(&str, &[u8])]) -> Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        builder.append_data(&mut header, name, *content)?;
    }
    Ok(builder.into_inner()?)
}
