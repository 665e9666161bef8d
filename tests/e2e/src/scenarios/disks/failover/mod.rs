//! Two servers and a witness, of which one server dies, is cut off, or only seems to.

pub mod fencing;
pub mod ordinary_days;
pub mod postgres;

use keelson_harness::{Machine, Result, require};
use serde_json::Value;

use super::get;

/// The nodes of the machines `alpha` and `beta`.
const NODES: [&str; 2] = ["node-1", "beta"];

/// Returns the index of the server that has the pod.
fn home(pod: &Value) -> Result<usize> {
    Ok(NODES
        .iter()
        .position(|node| pod["spec"]["nodeName"] == *node)
        .ok_or("the pod has no node")?)
}

fn home_of(server: &Machine, name: &str) -> Result<usize> {
    home(&get(server, &format!("pods/{name}"))?)
}

/// Drops what arrives at the machine, and with `both_ways` what leaves it. Its link stays up, so
/// nobody is told.
pub fn cut_off(machine: &Machine, both_ways: bool) -> Result<()> {
    let chain = |hook, rule| {
        format!("chain {hook} {{ type filter hook {hook} priority -400; {rule} eth0 drop; }};")
    };
    let outgoing = if both_ways {
        chain("postrouting", "oifname")
    } else {
        String::new()
    };
    let table = format!(
        "table inet cut {{ {} {outgoing} }}",
        chain("prerouting", "iifname")
    );
    machine
        .shell(&format!("echo '{table}' | nft -f -"))
        .map(drop)
}

pub fn reconnect(machine: &Machine) -> Result<()> {
    machine.shell("nft delete table inet cut").map(drop)
}
