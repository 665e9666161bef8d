//! One TCP stream between two machines: plain, through the encrypted network, and through
//! wireguard-go with the same MTU.

use keelson_harness::{Fleet, Machine, Result, eventually};
use serde_json::Value;

use crate::table::Table;

const ROUNDS: usize = 5;

pub fn measure(seconds: u64, table: &mut Table) -> Result<()> {
    let fleet = Fleet::new()?;
    let (server, worker) = (fleet.machine("node-1")?, fleet.machine("worker")?);
    server.start("up --encrypt-network")?;
    worker.join(&server, "worker")?;
    connect_by_wireguard_go([&server, &worker])?;
    worker.shell("iperf3 --server --daemon")?;
    let subnet = server.kubectl("get node worker --output=jsonpath={.spec.podCIDR}")?;
    let (in_tunnel, _) = subnet.split_once('/').ok_or("the worker has no pod CIDR")?;

    wait_for_path(&server, "direct")?;
    compare(
        &server,
        &[
            ("plain", &worker.address),
            ("encrypted", in_tunnel),
            ("wireguard-go", "192.0.2.2"),
        ],
        seconds,
        table,
    )?;
    server.shell("nft 'add table ip bench { chain in { type filter hook input priority 0; iifname eth0 udp dport 4790 drop; }; }'")?;
    [&server, &worker]
        .iter()
        .try_for_each(|machine| wait_for_path(machine, "over TCP"))?;
    compare(
        &server,
        &[("encrypted, with UDP blocked", in_tunnel)],
        seconds,
        table,
    )
}

fn wait_for_path(machine: &Machine, words: &str) -> Result<()> {
    eventually(words, || {
        machine.keelson("status", &[]).and_then(|status| {
            if status.contains(words) {
                Ok(())
            } else {
                Err(status.into())
            }
        })
    })
}

fn connect_by_wireguard_go(machines: [&Machine; 2]) -> Result<()> {
    let create = "wireguard-go go >/dev/null 2>&1; wg genkey | wg set go listen-port 51820 private-key /dev/stdin; wg show go public-key";
    let keys = [machines[0].shell(create)?, machines[1].shell(create)?];
    for (own, other) in [(0, 1), (1, 0)] {
        let (key, endpoint, host) = (keys[other].trim(), &machines[other].address, own + 1);
        machines[own].shell(&format!(
            "wg set go peer {key} endpoint {endpoint}:51820 allowed-ips 192.0.2.0/24
             ip address add 192.0.2.{host}/24 dev go; ip link set go mtu 1420 up"
        ))?;
    }
    Ok(())
}

/// The targets take turns, so that a change of the host's speed hits all alike.
fn compare(
    client: &Machine,
    targets: &[(&str, &str)],
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    let mut rates = vec![Vec::new(); targets.len()];
    for _ in 0..ROUNDS {
        for ((_, address), rates) in targets.iter().zip(&mut rates) {
            rates.push(eventually("iperf3 is ready for the next stream", || {
                let report: Value = serde_json::from_str(&client.shell(&format!(
                    "iperf3 --json --time {seconds} --client {address}"
                ))?)?;
                Ok(report["end"]["sum_received"]["bits_per_second"]
                    .as_f64()
                    .ok_or_else(|| report["error"].to_string())?
                    / 1e6)
            })?);
        }
    }
    for ((name, _), mut rates) in targets.iter().zip(rates) {
        rates.sort_by(f64::total_cmp);
        table.add(
            format!("one TCP stream, {name}"),
            format!(
                "{:.0} Mbit/s ({:.0} to {:.0})",
                rates[ROUNDS / 2],
                rates[0],
                rates[ROUNDS - 1]
            ),
        );
    }
    Ok(())
}
