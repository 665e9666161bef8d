//! Encryption is switched on under running pods, holds through faults, and is switched off again.

use keelson_harness::{Fleet, Machine, Result, eventually};
use nix::sys::signal::Signal;

use super::super::machines::{on_the_wire, until};
use super::{
    Capture, DUAL_STACK, WORD, datagram, download, field, in_pod, node_port, push_image, reaches,
    shows_path, start, targets, web_server,
};

pub fn story(fleet: &Fleet, [server, worker]: &mut [Machine; 2]) -> Result<()> {
    server.start(&format!("up --no-encrypt-network {DUAL_STACK}"))?;
    worker.join(server, "worker")?;
    push_image(server)?;
    let mut on_host = web_server("on-host", "worker");
    on_host["spec"]["hostNetwork"] = true.into();
    start(
        server,
        &[
            web_server("near", "node-1"),
            web_server("far", "worker"),
            on_host,
        ],
    )?;
    let mut all = targets(server, "far")?.to_vec();
    all.extend([
        "on-host:8080".to_owned(),
        node_port(server, "worker", "far")?,
        node_port(server, "worker", "near")?,
    ]);
    server.kubectl("create ingress on-host --rule=/*=on-host:8080")?;
    all.push(format!("{}:80", server.address));
    let capture = Capture::start(fleet, server)?;
    reaches(server, "near", &all)?;
    assert!(
        capture.has_the_word(fleet, server)?,
        "the capture shows nothing"
    );
    on_the_wire(
        fleet,
        &format!("ip route add 10.0.0.0/8 via {}", server.address),
    )?;
    a_neighbor_reaches_only_what_is_published(fleet, server)?;
    only_nodes_send_vxlan(fleet, server, worker)?;
    reaches(server, "near", &all)?;

    server.start("up --encrypt-network")?;
    shows_path(worker, "node-1", "direct")?;
    let capture = Capture::start(fleet, server)?;
    reaches(server, "near", &all)?;
    let on_host = field(server, "service on-host", "/spec/clusterIP")?;
    eventually("the node reaches a Service", || {
        server.shell(&download(&format!("{on_host}:8080")))
    })?;
    until(1, "1420", || {
        in_pod(server, "far", "cat /sys/class/net/eth0/mtu")
    })?;
    keelson_carries_the_word(server, worker)?;
    nothing_leaks_without_the_tunnel(server, worker)?;
    reaches(server, "near", &all)?;
    the_key_is_replaced(server)?;
    reaches(server, "near", &all)?;
    nobody_sends_from_foreign_addresses(fleet, server, worker)?;
    a_neighbor_reaches_only_what_is_published(fleet, server)?;
    assert!(
        !capture.has_the_word(fleet, server)?,
        "the wire has carried plain text"
    );

    server.start("up --no-encrypt-network")?;
    reaches(server, "near", &all)?;
    let state =
        worker.shell("ip link; ip rule; ip -6 rule; ip route show table all; nft list tables")?;
    assert!(
        !["keelson-wg", "proto 76", "lookup 76"]
            .iter()
            .any(|left| state.contains(left)),
        "{state}"
    );
    Ok(())
}

/// A neighbor and a pod send to the server's port, which records the sources that get past its
/// filter.
fn only_nodes_send_vxlan(fleet: &Fleet, server: &Machine, worker: &Machine) -> Result<()> {
    server.shell("nft delete table ip keelson-strangers")?;
    eventually("the filter is back", || {
        server.shell("nft list table ip keelson-strangers | nft --check --file -; nft list table ip keelson-strangers")
    })?;
    server.shell(
        "nft 'add table ip vxlan { set sources { type ipv4_addr; flags dynamic; }; \
         chain in { type filter hook input priority 500; udp dport 4790 add @sources { ip saddr }; }; }'",
    )?;
    let send = format!(
        "timeout 1 busybox nslookup -port=4790 name {} || true",
        server.address
    );
    on_the_wire(fleet, &send)?;
    in_pod(server, "far", &send)?;
    assert!(
        !server
            .shell("nft list table ip vxlan")?
            .contains("elements"),
        "a stranger's datagram has arrived"
    );
    server.kubectl("label node worker keelson.dev/tunnel=always")?;
    until(1, "keelson-vxlan", || {
        worker.shell("ip route show proto 75")
    })?;
    reaches(server, "near", &targets(server, "far")?)?;
    assert!(
        server
            .shell("nft list table ip vxlan; nft delete table ip vxlan")?
            .contains(&worker.address)
    );
    Ok(())
}

/// The API server's proxy and the cluster DNS send to the worker's own address.
fn keelson_carries_the_word(server: &Machine, worker: &Machine) -> Result<()> {
    for target in [
        "namespaces/default/services/on-host:8080",
        "nodes/worker:8080",
    ] {
        assert!(
            server
                .kubectl(&format!("get --raw /api/v1/{target}/proxy/"))?
                .contains(WORD)
        );
    }
    worker
        .shell("nft 'add table ip dns { chain in { type filter hook input priority 0; udp dport 5300 counter; }; }'")?;
    let rules = format!(
        "--from-literal=corp.server=corp.example {{\n forward . {}:5300\n}}",
        worker.address
    );
    let create = [
        "create",
        "configmap",
        "coredns-custom",
        "--namespace=kube-system",
        &rules,
    ];
    server.within(|| server.cluster.kubectl()?.run_words(&create))?;
    until(0, "packets 0 ", || {
        in_pod(
            server,
            "near",
            &format!("timeout 1 nslookup {WORD}.corp.example. || true"),
        )?;
        worker.shell("nft list table ip dns")
    })
}

/// The process dies, the device goes, and a VPN takes the routes. Then the next process has to do
/// without the API server.
fn nothing_leaks_without_the_tunnel(server: &Machine, worker: &Machine) -> Result<()> {
    let far = field(server, "pod far", "/status/podIP")?;
    let queries = format!(
        "for to in {far} {}; do timeout 1 nslookup {WORD} $to & done; wait",
        worker.address
    );
    let foreign_route = format!("{far} via {}", worker.address);
    server.signal("supervisor", Signal::SIGSTOP)?;
    server.signal("tunnel", Signal::SIGKILL)?;
    for fault in [
        "true",
        "ip link delete keelson-wg",
        &format!("ip route add {foreign_route}"),
    ] {
        server.shell(fault)?;
        in_pod(
            server,
            "near",
            &format!(
                "timeout 1 wget -Y off -qO- http://{}/?{WORD} & {queries}",
                server.address
            ),
        )?;
    }
    server.shell(&format!("ip route delete {foreign_route}"))?;
    server.shell("nft 'add table inet cut { chain in { type filter hook input priority 0; tcp dport 6444 tcp flags syn drop; }; }'")?;
    server.resume()?;
    eventually("the tunnel is back", || {
        server.shell(&download(&format!("{far}:8080")))
    })?;
    server.shell("nft delete table inet cut; nft list table ip keelson-wg | nft --check --file -; nft delete table ip keelson-wg")?;
    eventually("the filter is back", || {
        server.shell("nft list table ip keelson-wg")
    })
    .map(drop)
}

fn the_key_is_replaced(server: &Machine) -> Result<()> {
    let key = || {
        field(
            server,
            "node worker",
            "/metadata/annotations/keelson.dev~1wireguard",
        )
    };
    let before = key()?;
    server.kubectl("annotate node worker keelson.dev/wireguard-")?;
    assert_ne!(eventually("the worker has a key", key)?, before);
    Ok(())
}

/// The worker's root gets past its own rules, which would correct the source. The server records
/// the sources that get past its own.
fn nobody_sends_from_foreign_addresses(
    fleet: &Fleet,
    server: &Machine,
    worker: &Machine,
) -> Result<()> {
    let (near, far) = (
        field(server, "pod near", "/status/podIP")?,
        field(server, "pod far", "/status/podIP")?,
    );
    server.shell(
        "nft 'add table ip seen { set sources { type ipv4_addr; flags dynamic; }; \
         chain in { type filter hook prerouting priority 0; udp dport 9 add @sources { ip saddr }; }; }'",
    )?;
    worker.shell(
        "nft 'add table ip raw { chain out { type filter hook output priority raw; udp dport 9 notrack; }; }'",
    )?;
    let forged = ["10.244.200.1", "10.244.201.1", &worker.address];
    on_the_wire(fleet, &datagram("forged", &server.address, forged[0]))?;
    let seen = eventually("the worker's own source arrives", || {
        [forged[1], forged[2], &far]
            .iter()
            .try_for_each(|source| worker.shell(&datagram(WORD, &near, source)).map(drop))?;
        server.shell(&format!(
            "nft get element ip seen sources '{{ {far} }}'; nft list set ip seen sources"
        ))
    })?;
    assert!(!forged.iter().any(|source| seen.contains(source)), "{seen}");
    Ok(())
}

/// The neighbor routes the cluster's ranges through the server.
fn a_neighbor_reaches_only_what_is_published(fleet: &Fleet, server: &Machine) -> Result<()> {
    on_the_wire(fleet, &download(&node_port(server, "node-1", "far")?))?;
    let mut attempts =
        vec!["dig +tries=1 +timeout=1 @10.96.0.10 kubernetes.default.svc.cluster.local".to_owned()];
    for name in ["near", "far"] {
        let pod = field(server, &format!("pod {name}"), "/status/podIP")?;
        let service = field(server, &format!("service {name}"), "/spec/clusterIP")?;
        attempts.extend(
            [pod, service].map(|address| format!("timeout 1 busybox nc {address} 8080 </dev/null")),
        );
    }
    let side_by_side = attempts
        .iter()
        .map(|attempt| format!("({attempt} >/dev/null && echo '{attempt}') &\n"));
    assert_eq!(
        on_the_wire(fleet, &(String::from_iter(side_by_side) + "wait"))?,
        "",
        "a neighbor gets in"
    );
    Ok(())
}
