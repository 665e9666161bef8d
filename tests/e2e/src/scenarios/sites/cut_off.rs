//! A site of two workers loses its uplink for longer than its pods tolerate. One of the two is
//! marked to keep them.

use keelson_harness::{Fleet, Machine, Result, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

use super::super::machines::{create, until};
use super::{download, field, filter, push_image, reaches, router, start, web_server};

pub fn story(fleet: &Fleet, [server, home, attic]: &mut [Machine; 3]) -> Result<()> {
    let router = router(fleet, "isp")?;
    server.start("up --encrypt-network")?;
    for (worker, address) in [(&home, "192.168.1.2"), (&attic, "192.168.1.3")] {
        fleet.put_behind(&router, worker, address)?;
        worker.join(server, "worker")?;
    }
    server.kubectl("label node node-1 topology.kubernetes.io/zone=cloud")?;
    server.kubectl("label node home attic topology.kubernetes.io/zone=home")?;
    server.kubectl("label node home keelson.dev/keep-pods=true")?;
    push_image(server)?;
    let mut pods = ["node-1", "home", "attic"].map(|node| web_server(node, node));
    for pod in &mut pods {
        pod["metadata"]["labels"]["tier"] = "web".into();
        pod["spec"]["tolerations"] =
            json!([{ "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1 }]);
    }
    let spec = json!({ "selector": { "tier": "web" }, "ports": [{ "port": 8080 }], "trafficDistribution": "PreferSameZone" });
    create(
        server,
        &json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" }, "spec": spec }),
    )?;
    start(server, &pods)?;
    reaches(
        server,
        "home",
        &["attic:8080", "home:8080", "web:8080"].map(str::to_owned),
    )?;
    let container = || {
        field(
            server,
            "pod home",
            "/status/containerStatuses/0/containerID",
        )
    };
    let before = container()?;

    filter(&router, "forward", "oifname eth0 drop; iifname eth0 drop")?;
    until(2, "NoExecute", || {
        server.kubectl("get nodes home attic --output=jsonpath={..taints}")
    })?;
    eventually("the unmarked node loses its pod", || {
        field(server, "pod attic", "/metadata/deletionTimestamp")
    })?;
    ["tunnel", "nodeproxy", "nodeagent"]
        .iter()
        .try_for_each(|process| home.signal(process, Signal::SIGKILL))?;
    for service in ["attic", "web"] {
        // If the server's pod were among the endpoints, a third of these would fail.
        let address =
            format!("address=$(dig @10.96.0.10 +short {service}.default.svc.cluster.local)");
        let requests = format!(
            "{address}; for i in $(seq 30); do {}; done",
            download("$address:8080")
        );
        eventually(&format!("the site serves {service}"), || {
            home.shell(&requests)
        })?;
    }

    router.shell("nft delete table inet test")?;
    reaches(server, "node-1", &["home:8080".to_owned()])?;
    assert_eq!(container()?, before);
    Ok(())
}
