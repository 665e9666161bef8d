//! The API's address and those of LoadBalancer Services move when their holder ends, hangs or is
//! cut off.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use keelson_harness::{Attempt, Fleet, Load, Machine, Result, eventually};
use keelson_virtual_ip::{Fitness, Speaker};
use nix::sys::signal::Signal;
use serde_json::json;

use super::lossless::{only_pod, probed_deployment};
use crate::scenarios::machines::{create, load_image, on_machines, on_the_wire, refused, until};

const API: &str = "198.18.0.100";
const BALANCER: &str = "198.18.0.200";
/// Long enough for a busy machine: what counts is a connection that is refused or gets no response.
const WITH_LONG_TIMEOUT: Attempt = Attempt::Connect(Duration::from_secs(10));
const PROBING: Attempt = Attempt::Connect(Duration::from_millis(50));

pub fn quick() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |fleet, machines| {
        story(fleet, machines, 2)
    })
}

pub fn long() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |fleet, machines| {
        story(fleet, machines, 21)
    })
}

/// Waits until exactly one machine has the address, and it is not `former`.
fn holder(machines: &[Machine], address: &str, former: Option<usize>) -> Result<usize> {
    eventually(&format!("one machine holds {address}"), || {
        let holds = |number: &usize| {
            let shown = machines[*number].shell("ip -brief address show up eth0");
            shown.is_ok_and(|shown| {
                shown.contains(&format!(" {address}/")) && shown.contains(" UP ")
            })
        };
        match (0..machines.len()).filter(holds).collect::<Vec<_>>()[..] {
            [only] if Some(only) != former => Ok(only),
            ref holders => Err(format!("{holders:?}").into()),
        }
    })
}

fn story(fleet: &Fleet, machines: &mut [Machine; 3], failovers: usize) -> Result<()> {
    let first = &machines[0];
    refused(
        first.start("up --virtual-ip=192.0.2.100"),
        "subnet of no connected Ethernet interface",
    );
    first.start(&format!("up --virtual-ip={API}"))?;
    machines[1..]
        .iter()
        .try_for_each(|machine| machine.join(first, "server").map(drop))?;
    machines
        .iter()
        .try_for_each(|machine| load_image(machine).map(drop))?;
    let printed = machines[2].keelson("kubeconfig", &[])?;
    assert!(
        printed.find(API) < printed.find(&format!("{}:", machines[2].address))
            && printed.contains(API)
    );

    // The pool has the API's address too, which no Service gets.
    first.kubectl(&format!(
        "-n kube-system create configmap load-balancer-pools --from-literal=lan={API},{BALANCER}"
    ))?;
    create(first, &probed_deployment(1))?;
    for (name, port) in [("web", 80), ("beside", 8080)] {
        let metadata =
            json!({ "name": name, "annotations": { "keelson.dev/shared-address": "web" } });
        let spec = json!({ "type": "LoadBalancer", "selector": { "app": "web" }, "ports": [{ "port": port, "targetPort": 80 }] });
        create(
            first,
            &json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }),
        )?;
    }
    until(2, BALANCER, || first.kubectl("get services"))?;
    first.kubectl("create service loadbalancer third --tcp=80")?;
    until(1, "no free address", || first.kubectl("get events"))?;
    let (api, balancer) = (
        SocketAddr::new(API.parse()?, 6443),
        SocketAddr::new(BALANCER.parse()?, 80),
    );
    let beside = SocketAddr::new(balancer.ip(), 8080);
    fleet.on_the_wire(|| Load::start(&[balancer, beside], Attempt::Request)?.finish())?;

    // A restart, as in an upgrade, and a cordon lose no connection attempt.
    let load = fleet.on_the_wire(|| Load::start(&[api, balancer], WITH_LONG_TIMEOUT))?;
    for (address, process) in [(API, "apiserver"), (BALANCER, "nodeproxy")] {
        let former = holder(machines, address, None)?;
        machines[former].keelson("restart", &[process])?;
        holder(machines, address, Some(former))?;
    }
    let nodes = ["node-1", "beta", "gamma"];
    let former = holder(machines, BALANCER, None)?;
    first.kubectl(&format!("cordon {}", nodes[former]))?;
    holder(machines, BALANCER, Some(former))?;
    first.kubectl(&format!("uncordon {}", nodes[former]))?;
    assert_eq!(load.finish()?.failures, Vec::<String>::new());

    let mut gaps = Vec::new();
    for round in 0..failovers {
        let is_api = round > 0;
        let (address, process, target) = if is_api {
            (API, "apiserver", api)
        } else {
            (BALANCER, "nodeproxy", balancer)
        };
        let former = holder(machines, address, None)?;
        let load = fleet.on_the_wire(|| Load::start(&[target], PROBING))?;
        machines[former].signal(process, Signal::SIGSTOP)?;
        // The kernel of a machine whose process hangs goes on accepting connections. One that is
        // cut off too is as good as dead.
        let cut = format!("ip link set to-{} nomaster", machines[former].name);
        if is_api {
            on_the_wire(fleet, &cut)?;
        }
        holder(machines, address, Some(former))?;
        gaps.extend(is_api.then_some(load.finish()?.longest_gap));
        on_the_wire(fleet, &cut.replace("nomaster", "master wire"))?;
        machines[former].signal(process, Signal::SIGCONT)?;
        eventually("the former holder is back", || {
            machines[former].keelson("status", &[])
        })?;
        // It may move once more, because an API server is not ready while the store elects a
        // leader.
        holder(machines, address, None)?;
    }
    gaps.sort();
    println!(
        "{} failovers: median {:?}, worst {:?}",
        gaps.len(),
        gaps[gaps.len() / 2],
        gaps[gaps.len() - 1]
    );

    // A partition makes two holders, and its end one.
    let former = holder(machines, API, None)?;
    on_the_wire(
        fleet,
        &format!("ip link set to-{} nomaster", machines[former].name),
    )?;
    until(2, API, || {
        Ok(machines
            .iter()
            .filter_map(|machine| machine.shell("ip address").ok())
            .collect())
    })?;
    on_the_wire(
        fleet,
        &format!("ip link set to-{} master wire", machines[former].name),
    )?;
    holder(machines, API, None)?;

    // With the policy Local the address is where the pod is.
    eventually("the API is back", || {
        first.kubectl(
            r#"patch service web beside --patch={"spec":{"externalTrafficPolicy":"Local"}}"#,
        )
    })?;
    for _ in 0..2 {
        let node = only_pod(first)?.1;
        until(1, &node, || {
            Ok(nodes[holder(machines, BALANCER, None)?].to_owned())
        })?;
        fleet.on_the_wire(|| Load::start(&[balancer], Attempt::Request)?.finish())?;
        first.keelson("node", &["drain", &node])?;
    }

    let why = || first.keelson("why", &["service/web"]);
    assert!(!why()?.contains("no node holds"));
    first.kubectl(r#"-n kube-system patch configmap load-balancer-pools --patch={"data":{"lan":"198.18.7.8/30"}}"#)?;
    until(1, "no node holds the address 198.18.7.", why)
}

/// The cluster's own addresses are IPv4, so the speakers run in this process.
pub fn by_ndp() -> Result<()> {
    on_machines(["alpha", "beta"], |fleet, machines| {
        let address: IpAddr = "fd00:18::100".parse()?;
        on_the_wire(fleet, "ip address add fd00:18::1/64 dev wire nodad")?;
        let mut speakers = Vec::new();
        for (number, machine) in machines.iter().enumerate() {
            machine.shell(&format!(
                "ip address add fd00:18::{}/64 dev eth0 nodad",
                number + 2
            ))?;
            let speaker = machine.within(|| Ok(Speaker::start()?))?;
            speaker.want([(address, Fitness::Fit)].into());
            speakers.push(speaker);
        }
        let former = holder(machines, &address.to_string(), None)?;
        let listener = machines[former].within(|| Ok(std::net::TcpListener::bind("[::]:80")?))?;
        fleet.on_the_wire(|| {
            WITH_LONG_TIMEOUT.make(SocketAddr::new(address, listener.local_addr()?.port()))
        })?;

        // The neighbour sends nothing, and learns the new holder all the same.
        speakers[former].want([(address, Fitness::Unfit)].into());
        let next = holder(machines, &address.to_string(), Some(former))?;
        let mac = machines[next].shell("ip -brief link show eth0 | awk '{ printf \"%s\", $3 }'")?;
        until(1, &mac, || {
            on_the_wire(fleet, &format!("ip neighbour show {address}"))
        })
    })
}
