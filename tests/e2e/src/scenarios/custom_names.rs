//! Fixed hosts, rewrites and forwarded zones from the ConfigMap `coredns-custom`, with mistakes
//! among them.

use keelson_harness::{Network, Result, Scenario, Shape, catching, run};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::machines::until;
use super::names::{client, finds};
use super::world::OUTSIDE;
use super::{World, life_cycle};

pub const LONG: Scenario<World> = Scenario::apart("custom-names", || {
    let mut world = World::of(Shape {
        nodes: 2,
        members: 1,
        network: Network::Namespaces,
    })?;
    life_cycle::up(&mut world)?;
    catching(|| story(&world)).map_err(|error| format!("{error}\n{}", world.report()).into())
});

const API: &str = "10.96.0.1";
const MAIN: &str = r"rewrite name git.shop.test kubernetes.default.svc.cluster.local
whoami
rewrite stop {
    name regex (.*)\.apps\.test {1}.default.svc.cluster.local
}
hosts {
    192.0.2.50 printer.lan.test
}
forward . 10.96.0.10";

fn dig(world: &World, node: u8, name: &str) -> Result<String> {
    let network = format!("--net={}", world.cluster.network(node)?);
    Ok(run(
        "nsenter",
        &[&network, "dig", "@10.96.0.10", "+tries=1", name],
        None,
    )?
    .stdout)
}

fn on_all_nodes(world: &World, name: &str, expected: &str) -> Result<()> {
    (1..=2).try_for_each(|node| until(1, expected, || dig(world, node, name)))
}

fn story(world: &World) -> Result<()> {
    let (kubectl, system) = (
        world.namespace("custom")?,
        world.kubectl()?.within("kube-system"),
    );
    let apply = |data: Value| {
        let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "coredns-custom" }, "data": data });
        system.feed("apply --filename=-", &map.to_string())
    };
    client(world, &kubectl)?;
    apply(json!({ "main.override": MAIN }))?;
    on_all_nodes(world, "printer.lan.test", "192.0.2.50")?;
    for (name, address) in [
        ("git.shop.test", API),
        ("kubernetes.apps.test", API),
        ("kubernetes.default", API),
        OUTSIDE,
    ] {
        finds(&kubectl, name, &[address.to_owned()].into())?;
    }
    until(1, "main.override, line 2: `whoami`", || {
        system.run("get events --field-selector=reason=LineIgnored")
    })?;

    // Nothing listens at the server for all names, so only the zone with its own server resolves.
    let gateway = world.cluster.gateway()?;
    let zone = format!(
        "corp.test:53 {{\n rewrite name suffix corp.test outside.test\n forward . {gateway}\n}}"
    );
    apply(json!({ "main.override": format!("forward . {gateway}:9"), "corp.server": zone }))?;
    on_all_nodes(world, "ship.corp.test", OUTSIDE.1)?;
    on_all_nodes(world, OUTSIDE.0, "SERVFAIL")?;
    finds(&kubectl, "kubernetes.default", &[API.to_owned()].into())?;

    let saved = world
        .cluster
        .root()
        .join("var/lib/keelson/nodes/node-1/proxy/coredns-custom.json");
    until(1, "corp.server", || Ok(std::fs::read_to_string(&saved)?))?;
    let signal = |name, signal| -> Result<()> {
        Ok(kill(Pid::from_raw(world.cluster.pid_of(name)?), signal)?)
    };
    signal("apiserver", Signal::SIGSTOP)?;
    signal("nodeproxy-node-1", Signal::SIGKILL)?;
    let without_api = on_all_nodes(world, "ship.corp.test", OUTSIDE.1);
    signal("apiserver", Signal::SIGCONT)?;
    without_api?;

    system.run("delete configmap coredns-custom")?;
    on_all_nodes(world, "ship.corp.test", "NXDOMAIN")?;
    on_all_nodes(world, OUTSIDE.0, OUTSIDE.1)
}
