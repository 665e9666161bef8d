//! What the stories of several machines share.

use std::ops::Range;

use keelson_harness::{Fleet, Machine, Result, busybox, catching, eventually, run};
use serde_json::{Value, json};

pub const IMAGE: &str = "busybox:1";

/// Reads a range such as `3..10` from the variable `SEEDS`.
pub fn seeds(default: &str) -> Result<Range<u64>> {
    let text = std::env::var("SEEDS").unwrap_or_else(|_| default.to_owned());
    let (first, end) = text
        .split_once("..")
        .ok_or("SEEDS is a range, such as 0..10")?;
    Ok(first.parse()?..end.parse()?)
}

/// Reads the length of a sequence from the variable `STEPS`.
pub fn steps() -> Result<usize> {
    Ok(std::env::var("STEPS").map_or(Ok(20), |steps| steps.parse())?)
}

/// Tells a story on machines of these names; a failure comes with their logs.
pub fn on_machines<const N: usize>(
    names: [&str; N],
    story: fn(&Fleet, &mut [Machine; N]) -> Result<()>,
) -> Result<()> {
    let fleet = Fleet::new()?;
    let machines: Vec<Machine> = names
        .iter()
        .map(|name| fleet.machine(name))
        .collect::<Result<_>>()?;
    let mut machines = machines.try_into().map_err(|_| "a machine for each name")?;
    catching(|| story(&fleet, &mut machines)).map_err(|error| {
        let logs = machines
            .each_ref()
            .map(|machine| format!("=== {}\n{}", machine.name, machine.cluster.log_tails()));
        format!("{error}\n{}", logs.concat()).into()
    })
}

/// Runs a line of shell at the wire's own end, which is no node, and demands success.
pub fn on_the_wire(fleet: &Fleet, line: &str) -> Result<String> {
    let output = fleet.on_the_wire(|| run("sh", &["-ec", line], None))?;
    if output.succeeded() {
        Ok(output.stdout)
    } else {
        Err(output.stderr.into())
    }
}

/// The command failed with these words, and said what to do.
#[track_caller]
pub fn refused(outcome: Result<String>, words: &str) {
    let said = outcome.map_or_else(
        |error| error.to_string(),
        |printed| format!("it succeeded: {printed}"),
    );
    assert!(
        said.contains(words) && said.contains("what to do: "),
        "not {words:?}: {said}"
    );
}

/// Waits until the words stand so many times in what is asked for.
pub fn until(times: usize, words: &str, mut ask: impl FnMut() -> Result<String>) -> Result<()> {
    eventually(&format!("{times} times {words:?}"), || {
        let said = ask()?;
        if said.matches(words).count() == times {
            Ok(())
        } else {
            Err(said.into())
        }
    })
}

/// A server's response to a GET, named as for kubectl.
pub fn get(server: &Machine, what: &str) -> Result<Value> {
    server.within(|| server.cluster.kubectl()?.get(what))
}

pub fn create(server: &Machine, object: &Value) -> Result<String> {
    eventually("the object is taken", || {
        server.within(|| {
            server
                .cluster
                .kubectl()?
                .feed("apply --validate=false -f -", &object.to_string())
        })
    })
}

pub fn load_image(machine: &Machine) -> Result<String> {
    let file = machine
        .cluster
        .root()
        .join("image.tar")
        .display()
        .to_string();
    std::fs::write(&file, busybox()?.as_docker_saves_it(IMAGE)?)?;
    machine.keelson("images", &["load", &file])
}

/// Its pods serve their names at port 80.
pub fn deployment(replicas: usize) -> Value {
    let script = "hostname >/tmp/index.html; trap exit TERM; httpd -f -h /tmp & wait";
    let containers = json!([{ "name": "web", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script] }]);
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" }, "spec": {
        "replicas": replicas, "selector": { "matchLabels": { "app": "web" } },
        "template": { "metadata": { "labels": { "app": "web" } }, "spec": { "containers": containers } } } })
}

/// Waits until the deployment has so many pods, and each responds over the network: a status may be
/// from before a fault.
pub fn pods_respond(
    replicas: usize,
    get: impl Fn(&str) -> Result<Value>,
    shell: impl Fn(&str) -> Result<String>,
) -> Result<()> {
    until(replicas, "web-", || {
        let mut script = String::from("true");
        for pod in get("pods --selector=app=web")?["items"]
            .as_array()
            .ok_or("a list has items")?
        {
            let address = pod["status"]["podIP"]
                .as_str()
                .ok_or_else(|| format!("no address: {pod}"))?;
            let name = &pod["metadata"]["name"];
            script +=
                &format!(" && timeout 3 busybox wget -Y off -qO- http://{address}/ | grep {name}");
        }
        shell(&script)
    })
}
