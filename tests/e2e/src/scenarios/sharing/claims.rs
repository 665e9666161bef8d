//! A host or an address stays with the namespace that claimed it first, and the other one learns
//! why.

use keelson_harness::{Kubectl, Result, Scenario, eventually, program, run};
use serde_json::json;

use crate::scenarios::World;
use crate::scenarios::asking::nodes;
use crate::scenarios::pods::event;
use crate::scenarios::services::service;

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::alone("claims-stay-with-the-first", first_claims)];

const PORT: u16 = 8471;

fn patch(kubectl: &Kubectl, what: &str, patch: &serde_json::Value) -> Result<()> {
    kubectl
        .run(&format!("patch {what} --type=merge --patch={patch}"))
        .map(drop)
}

fn until(
    what: &str,
    get: impl Fn() -> Result<String>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    eventually(what, || {
        get().and_then(|got| {
            if is_wanted(&got) {
                Ok(())
            } else {
                Err(got.into())
            }
        })
    })
}

fn first_claims(world: &mut World) -> Result<()> {
    let (owner, rival) = (
        world.namespace("claims-owner")?,
        world.namespace("claims-a-rival")?,
    );
    let (node, system) = (nodes(&owner)?.remove(0), owner.within("kube-system"));
    let curl = |port: u16, host: &str| {
        let words = format!(
            "--silent --noproxy * --max-time 5 --write-out %{{http_code}} --header Host:{host} {node}:{port}"
        );
        Ok(run("curl", &words.split(' ').collect::<Vec<_>>(), None)?.stdout)
    };
    let gets = |port, host: &str, wanted: &str| {
        until(
            &format!("{host}:{port}"),
            || curl(port, host),
            |got| got.contains(wanted),
        )
    };
    let root = world.cluster.root().display().to_string();
    let why = |what: &str| {
        let words = ["why", "--namespace=claims-a-rival", what, "--root", &root];
        Ok(run(program("keelson")?, &words, None)?.stdout)
    };

    // The rival's objects are the older ones. They lead nowhere.
    service(&rival, "web", &json!({ "ports": [{ "port": 80 }] }))?;
    rival.run("create ingress web --rule=/*=none:80")?;
    owner.run(&format!(
        "create deployment web --image={}",
        world.image("nginx:1")?
    ))?;
    owner.run(&format!(
        "expose deployment web --type=LoadBalancer --port={PORT} --target-port=80"
    ))?;
    owner.run(&format!(
        "create ingress web --rule=*.shop.test/*=web:{PORT}"
    ))?;
    let is_served = || gets(PORT, "any", "hello").and_then(|()| gets(80, "www.shop.test", "hello"));
    is_served()?;

    let forged = json!({ "annotations": { "keelson.dev/claimed-at": r#"{"latest":"2000-01-01T00:00:00Z"}"# } });
    let backend = json!({ "service": { "name": "none", "port": { "number": 80 } } });
    let rule = json!({ "host": "www.shop.test", "http": { "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] } });
    patch(
        &rival,
        "ingress web",
        &json!({ "metadata": forged, "spec": { "rules": [rule] } }),
    )?;
    patch(
        &rival,
        "service web",
        &json!({ "metadata": forged, "spec": { "externalIPs": [node], "ports": [{ "port": PORT }] } }),
    )?;
    event(
        &rival,
        "web",
        "HostnameConflict",
        "another namespace has it",
    )?;
    event(
        &rival,
        "web",
        "AddressNotServed",
        "another Service has this address and port",
    )?;
    for what in ["ingress/web", "service/web"] {
        until(
            what,
            || why(what),
            |said| said.contains("another namespace") && !said.contains("claims-owner"),
        )?;
    }
    for component in ["controllers", "nodeproxy", "gateway"] {
        world.cluster.keelson("restart", &[component.to_owned()])?;
    }
    is_served()?;

    system.run("create configmap reserved-hosts --from-literal=claims-a-rival=www.shop.test")?;
    gets(80, "www.shop.test", "503")?;
    gets(80, "till.shop.test", "hello")?;
    until(
        "the conflict is over",
        || why("ingress/web"),
        |said| !said.contains("another namespace"),
    )?;
    patch(
        &system,
        "configmap reserved-hosts",
        &json!({ "data": { "claims-a-rival": "https://www.shop.test" } }),
    )?;
    event(
        &system,
        "reserved-hosts",
        "InvalidReservation",
        "expected a host",
    )?;
    gets(80, "www.shop.test", "503")?;
    let everything = || Ok(run(program("keelson")?, &["why", "--root", &root], None)?.stdout);
    until("why names the mistake", everything, |said| {
        said.contains("configmap/reserved-hosts has a mistake")
    })?;

    owner.run("delete ingress,deployment,service web")?;
    until(
        "the address is free",
        || why("service/web"),
        |said| !said.contains("another namespace"),
    )?;
    rival.run("create ingress bare --rule=www.shop.test/bare=web:80,tls")?;
    until(
        "the certificate",
        || why("ingress/bare"),
        |said| said.contains("gets a self-signed certificate"),
    )?;

    // Without any Ingress, the port of a reserved host is still not a Service's.
    patch(
        &rival,
        "service web",
        &json!({ "spec": { "ports": [{ "port": 80 }] } }),
    )?;
    rival.run("delete ingress web bare")?;
    until(
        "the port",
        || why("service/web"),
        |said| said.contains("taken by the built-in gateway"),
    )?;
    gets(80, "www.shop.test", "404")?;
    rival.run("delete service web")?;
    system.run("delete configmap reserved-hosts")?;
    gets(80, "www.shop.test", "000")
}
