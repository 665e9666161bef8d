//! One public server, two workers behind one NAT, and a third behind another NAT with the same
//! private address as the first. Only the server reaches the fourth worker, as in a cloud's private
//! network.

use std::collections::BTreeSet;
use std::time::Duration;

use keelson_harness::{Fleet, Machine, Result, SlowLink, eventually};
use serde_json::{Value, json};

use super::super::machines::{create, refused, until};
use super::{
    Capture, DUAL_STACK, WORD, field, filter, in_pod, node_port, push_image, reaches, router,
    shows_path, start, targets, web_server,
};

const NODES: [&str; 4] = ["node-1", "home", "attic", "branch"];

pub fn story(
    fleet: &Fleet,
    [server, home, attic, branch, private]: &mut [Machine; 5],
) -> Result<()> {
    let (home_router, mut branch_router) = (router(fleet, "isp-a")?, router(fleet, "isp-b")?);
    fleet.put_behind(&home_router, home, "192.168.1.2")?;
    fleet.put_behind(&home_router, attic, "192.168.1.3")?;
    fleet.put_behind(&branch_router, branch, "192.168.1.2")?;
    let _far_away = SlowLink::to(fleet, &branch_router, Duration::from_millis(40), 100)?;
    server.start(&format!("up --no-encrypt-network {DUAL_STACK}"))?;
    refused(home.join(server, "worker"), "--encrypt-network");
    server.start("up --encrypt-network")?;
    // Only the ports that the manual names are open.
    filter(
        server,
        "input",
        "iifname eth0 ct state new meta l4proto tcp tcp dport != 6443-6447 drop",
    )?;
    filter(
        private,
        "input",
        &format!("iifname eth0 ip saddr != {} drop", server.address),
    )?;
    [&home, &attic, &branch, &private]
        .iter()
        .try_for_each(|worker| worker.join(server, "worker").map(drop))?;
    refused(server.start("up --no-encrypt-network"), "behind NAT");

    let capture = Capture::start(fleet, server)?;
    shows_path(home, "attic", "direct to 192.168.1.3:")?;
    shows_path(home, "branch", "relayed by node-1")?;
    shows_path(
        server,
        "branch",
        &format!("direct to {}:", branch_router.address),
    )?;
    eventually("the server counts home's paths", || {
        let overview: Value =
            serde_json::from_str(&server.keelson("status", &["--cluster", "--output=json"])?)?;
        let home = overview["machines"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|machine| machine["name"] == "home");
        match home
            .map(|home| ["direct", "relayed", "broken"].map(|path| home["tunnel"][path].as_u64()))
        {
            Some([Some(2), Some(2), Some(0)]) => Ok(()),
            _ => Err(overview.to_string().into()),
        }
    })?;
    push_image(server)?;
    start(server, &NODES.map(|node| web_server(node, node)))?;
    all_reach_each_other(server)?;
    servers_call_workers(server)?;
    statuses_show_what_clients_reach(server, private)?;
    branch.keelson("certs", &["renew"])?;
    volumes_are_moved_and_backed_up(server)?;

    // One provider blocks UDP. The other gives out a new address, loses packets, and drops large
    // datagrams without a word.
    filter(
        &home_router,
        "forward",
        "oifname eth0 meta l4proto udp drop",
    )?;
    branch_router.move_to("198.18.0.99")?;
    filter(
        &branch_router,
        "forward",
        "udp length > 1340 drop; meta l4proto udp numgen random mod 100 < 3 drop",
    )?;
    shows_path(home, "node-1", "over TCP")?;
    shows_path(server, "branch", "direct to 198.18.0.99:")?;
    shows_path(branch, "node-1", "MTU 1296")?;
    all_reach_each_other(server)?;
    home_router.shell("nft delete table inet test")?;
    shows_path(server, "home", "direct")?;

    attic.power_cut()?;
    fleet.boot(attic)?;
    fleet.put_behind(&branch_router, attic, "192.168.1.7")?;
    attic.up()?;
    shows_path(branch, "attic", "direct to 192.168.1.7:")?;
    reaches(server, "home", &["attic:8080".to_owned()])?;

    server.keelson("certs", &["revoke", "--node=branch"])?;
    let revoked = field(server, "pod branch", "/status/podIP")?;
    for pod in ["node-1", "attic"] {
        eventually("a revoked node is cut off", || {
            in_pod(
                server,
                pod,
                &format!("! timeout 3 nc {revoked} 8080 </dev/null"),
            )
        })?;
    }
    assert!(
        !capture.has_the_word(fleet, server)?,
        "the wire has carried plain text"
    );
    Ok(())
}

fn all_reach_each_other(server: &Machine) -> Result<()> {
    for (from, to) in [
        ("node-1", "home"),
        ("branch", "node-1"),
        ("node-1", "branch"),
        ("home", "attic"),
        ("home", "branch"),
    ] {
        reaches(server, from, &targets(server, to)?)?;
        reaches(server, from, &[node_port(server, to, "attic")?])?;
    }
    Ok(())
}

fn servers_call_workers(server: &Machine) -> Result<()> {
    until(1, WORD, || server.kubectl("logs branch"))?;
    // The API server calls a webhook by the same way.
    assert!(
        server
            .kubectl("get --raw /api/v1/namespaces/default/services/home:8080/proxy/")?
            .contains(WORD)
    );
    eventually("the node has metrics", || server.kubectl("top node branch"))?;
    assert!(
        server
            .keelson("logs", &["tunnel", "--machine=branch"])?
            .contains("WireGuard")
    );
    until(
        1,
        "WireGuard from home to branch: relayed by node-1.",
        || server.keelson("why", &["node/home"]),
    )
}

fn statuses_show_what_clients_reach(server: &Machine, private: &Machine) -> Result<()> {
    server.kubectl("create ingress home --rule=/*=home:8080")?;
    server.kubectl("expose pod home --name=balanced --type=LoadBalancer --port=8080")?;
    let wanted = BTreeSet::from([server.address.as_str(), &private.address]);
    eventually(
        "the statuses have the addresses of the nodes that are not behind NAT",
        || {
            for object in ["ingress/home", "service/balanced"] {
                let shown = server.kubectl(&format!(
                    "get {object} --output=jsonpath={{.status.loadBalancer.ingress[*].ip}}"
                ))?;
                if BTreeSet::from_iter(shown.split_whitespace()) != wanted {
                    return Err(format!("{object} has {shown}").into());
                }
            }
            Ok(())
        },
    )
}

fn volumes_are_moved_and_backed_up(server: &Machine) -> Result<()> {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    create(
        server,
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" }, "spec": spec }),
    )?;
    let mut pod = web_server("writer", "home");
    pod["spec"]["volumes"] =
        json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/tmp" }]);
    start(server, &[pod])?;
    until(1, WORD, || server.kubectl("logs writer"))?;
    server.kubectl("delete pod writer")?;
    for node in ["node-1", "attic", "private", "home", "branch"] {
        server.keelson("volume", &["move", "data", "--to", node])?;
    }
    let [backup, restored] =
        ["backup", "restored"].map(|name| server.cluster.root().join(name).display().to_string());
    server.keelson("backup", &[&backup, "--volumes", "--unencrypted"])?;
    server.keelson(
        "restore",
        &[&backup, "--claim=default/data", "--to", &restored],
    )?;
    server
        .shell(&format!("grep -q {WORD} {restored}/volume/index.html"))
        .map(drop)
}
