//! An administrator saves the ruleset of a machine that is a node, and loads it when its pods and
//! policies are others.

use keelson_harness::{Result, eventually, run};
use serde_json::json;

use super::World;
use super::host_ports::start;

/// The node had another subnet and IPv6 once.
const OLDER: &str = "add chain ip keelson-cni masquerade-10.99.0.0/24
    add rule ip keelson-cni masquerade-10.99.0.0/24 counter
    add table ip6 keelson-services
";

fn shell(script: &str, input: Option<&str>) -> Result<String> {
    let output = run("sh", &["-ec", script], input)?;
    if output.succeeded() {
        Ok(output.stdout)
    } else {
        Err(format!("{script}: {}", output.stderr).into())
    }
}

/// Waits until Keelson's tables have and lack these texts, and returns them. The test's own
/// firewall is of iptables.
fn tables(with: &[&str], without: &[&str]) -> Result<String> {
    eventually(
        &format!("the ruleset has {with:?}, and none of {without:?}"),
        || {
            let listed = shell(
                "nft list ruleset | sed -n '/^table .* keelson/,/^}/p'",
                None,
            )?;
            let has = |text: &&str| listed.contains(*text);
            if with.iter().all(has) && !without.iter().any(has) {
                Ok(listed)
            } else {
                Err(listed.into())
            }
        },
    )
}

pub fn is_replaced(world: &World) -> Result<()> {
    let kubectl = world.namespace("saved-ruleset")?;
    let pod = |name, port: u16| {
        let ports = json!({ "ports": [{ "containerPort": 80, "hostPort": port }] });
        start(
            world,
            &kubectl,
            name,
            json!({ "terminationGracePeriodSeconds": 1 }),
            ports,
        )
    };
    pod("old", 18081)?;
    kubectl.run(
        "expose pod old --port=18083 --target-port=80 --type=NodePort --session-affinity=ClientIP",
    )?;
    let policy = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": { "name": "old" }, "spec": { "podSelector": {} } });
    kubectl.feed("create --filename=-", &policy.to_string())?;
    let old = [
        "tcp . 18081 comment",
        "tcp . 18083 :",
        "remember-10800",
        "keelson-policies",
    ];
    let saved = tables(&old, &[])?;
    shell("unshare --net nft --file -", Some(&saved))?;

    kubectl.run("delete pod,service,networkpolicy old")?;
    pod("new", 18082)?;
    let new = ["tcp . 18082 comment"];
    let present = tables(&new, &old)?;
    let names = present
        .lines()
        .filter_map(|line| line.strip_prefix("table ")?.strip_suffix(" {"));
    let flush: String = names
        .map(|name| format!("add table {name}\ndelete table {name}\n"))
        .collect();
    let saved = saved.replace("10.96.0.0/16", "10.99.0.0/16");
    shell("nft --file -", Some(&format!("{flush}{saved}{OLDER}")))?;
    tables(
        &new,
        &[
            &old[..],
            &["10.99.0.0", "ip6 keelson-services", "keelson-pod-ports"],
        ]
        .concat(),
    )?;
    kubectl.run("delete pod new --wait=false").map(drop)
}
