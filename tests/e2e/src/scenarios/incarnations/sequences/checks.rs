//! What must be so after every operation.

use keelson_harness::{Machine, Result, eventually, run};
use serde_json::json;

use super::model::{self, Model};
use super::operations::{API, Site};
use crate::scenarios::machines::{IMAGE, create, get, until};
use crate::scenarios::operations::{MARKED, call, store_holds};

pub fn all(site: &Site, model: &Model, step: usize) -> Result<()> {
    let servers = model.servers();
    let server = &site.machines[servers[0]];
    for number in model.those(|machine| machine.is_superseded && !machine.is_off) {
        is_stopped(&site.machines[number])?;
    }
    eventually("one of the present servers holds the virtual IP", || {
        let holds = |number: &usize| {
            site.machines[*number]
                .shell("ip -brief address")
                .is_ok_and(|all| all.contains(API))
        };
        match (0..site.machines.len()).filter(holds).collect::<Vec<_>>()[..] {
            [only] if servers.contains(&only) => Ok(()),
            ref holders => Err(format!("{holders:?} do").into()),
        }
    })?;
    site.write_as(servers[0])?;
    for machine in servers.iter().map(|number| &site.machines[*number]) {
        site.ledger
            .check(|path| call(machine, "GET", path, None))
            .map_err(|error| format!("{}: {error}", machine.name))?;
        if store_holds(machine, MARKED)? {
            return Err(format!("{} has a Secret in plain", machine.name).into());
        }
    }
    until(model.voters(), " voter ", || {
        server.keelson("store", &["member", "list"])
    })?;
    let working: Vec<&Machine> = model
        .those(model::Machine::works)
        .into_iter()
        .map(|number| &site.machines[number])
        .collect();
    for machine in &working {
        // The model counts on that when the machine is next away.
        for other in servers
            .iter()
            .map(|number| &site.machines[*number])
            .filter(|other| other.name != machine.name)
        {
            until(1, &format!("\"{}\"", other.address), || {
                Ok(std::fs::read_to_string(
                    machine.cluster.configuration().join("servers.json"),
                )?)
            })?;
        }
    }
    nodes_follow(server, &working, step)
}

/// Returns the marker in the arguments of a machine's containers, by which the test finds them.
fn mark(machine: &Machine) -> String {
    format!("probe-{}-{}", std::process::id(), machine.name)
}

fn containers(machine: &Machine) -> Result<String> {
    Ok(run("pgrep", &["-af", &mark(machine)], None)?.stdout)
}

fn is_stopped(machine: &Machine) -> Result<()> {
    until(1, "this server is superseded", || {
        Ok(format!("{:?}", machine.keelson("status", &[])))
    })?;
    eventually(&format!("{} has stopped", machine.name), || {
        let left = machine.shell("ss -Hltn 'sport = 6443 or sport = 2479 or sport = 10250'")?
            + &containers(machine)?;
        if left.is_empty() {
            Ok(())
        } else {
            Err(left.into())
        }
    })
}

/// Each node starts a new pod, from the image that it has had all along, and runs no other: also
/// none that a restore has undone.
fn nodes_follow(server: &Machine, working: &[&Machine], step: usize) -> Result<()> {
    for pod in eventually("pods are listed", || get(server, "pods"))?["items"]
        .as_array()
        .ok_or("a list has items")?
    {
        let path = format!(
            "/api/v1/namespaces/default/pods/{}?gracePeriodSeconds=0",
            pod["metadata"]["name"].as_str().unwrap_or_default()
        );
        eventually("the pod is deleted", || {
            match call(server, "DELETE", &path, None) {
                Err(error) if !error.to_string().contains(": 404 ") => Err(error),
                _ => Ok(()),
            }
        })?;
    }
    let name = |machine: &Machine| format!("{}-{step}-of", mark(machine));
    for machine in working {
        let command = [
            "sh",
            "-c",
            "trap exit TERM; sleep 1d & wait",
            &name(machine),
        ];
        let containers = json!([{ "name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": command }]);
        let spec = json!({ "nodeName": machine.name, "tolerations": [{ "operator": "Exists" }], "containers": containers });
        // A pod for a Node that is not registered yet would be collected.
        eventually("the Node exists", || {
            get(server, &format!("node {}", machine.name))
        })?;
        create(
            server,
            &json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name(machine) }, "spec": spec }),
        )?;
    }
    for machine in working {
        eventually(&format!("{} runs the new pod alone", machine.name), || {
            let address = get(server, &format!("pod {}", name(machine)))?["status"]["podIP"].take();
            server.shell(&format!("busybox ping -c1 -W1 {address}"))?;
            server.kubectl(&format!("exec {} -- true", name(machine)))?;
            let running = containers(machine)?;
            if running.lines().all(|line| line.contains(&name(machine))) {
                Ok(())
            } else {
                Err(running.into())
            }
        })?;
    }
    Ok(())
}
