//! IPv6, added to a running cluster and alone. The same traffic must flow in both.

use keelson_harness::{Fleet, Machine, Result, eventually, peer, program};
use serde_json::{Value, json};

use crate::scenarios::machines::{create, get, on_machines, on_the_wire, until};
use crate::scenarios::services::text;

/// The wire has the first address of this subnet, and the machines have the next ones.
const SUBNET: &str = "fd00:198:18::";
const IMAGE: &str = "peer:1";

pub fn added() -> Result<()> {
    on_machines(["alpha", "beta"], |fleet, machines| {
        give_addresses(fleet, machines)?;
        let [alpha, beta] = &*machines;
        alpha.start("up --no-encrypt-network")?;
        beta.join(alpha, "worker")?;
        load_image(machines)?;
        let old = start_pod(alpha, "old", "beta")?;
        let service = expose(alpha, "old")?;
        assert_eq!(service["spec"]["ipFamilies"], json!(["IPv4"]));

        alpha.start("up --cluster-cidr=10.244.0.0/16,fd00:10:244::/48 --service-cidr=10.96.0.0/16,fd00:10:96::/112")?;
        until(2, SUBNET, || {
            alpha.kubectl("get nodes --output=jsonpath={.items[*].status.addresses}")
        })?;
        until(2, "/64", || {
            alpha.kubectl("get nodes --output=jsonpath={.items[*].spec.podCIDRs}")
        })?;
        let server = traffic(fleet, alpha, beta, "10.96.0.10")?;

        for list in ["podIPs", "hostIPs"] {
            let families: Vec<bool> = (0..2)
                .map(|at| server["status"][list][at]["ip"].to_string().contains(':'))
                .collect();
            assert_eq!(families, [false, true], "{list}: {server}");
        }
        let now = get(alpha, "pod old")?;
        for field in ["/status/podIPs", "/status/containerStatuses/0/containerID"] {
            assert_eq!(
                now.pointer(field),
                old.pointer(field),
                "a running pod is left alone"
            );
        }
        assert_eq!(get(alpha, "service old")?["spec"], service["spec"]);
        until(1, "old ", || ask(alpha, "client", "tcp", "old:80"))
    })
}

pub fn alone() -> Result<()> {
    on_machines(["alpha", "beta"], |fleet, machines| {
        start_without_ipv4(fleet, machines, "up", "worker")?;
        let [alpha, beta] = &*machines;
        let dns = alpha.kubectl(
            "get service kube-dns --namespace=kube-system --output=jsonpath={.spec.clusterIP}",
        )?;
        let server = traffic(fleet, alpha, beta, &dns)?;
        assert_eq!(
            server["status"]["podIPs"].as_array().map(Vec::len),
            Some(1),
            "{server}"
        );
        alpha.kubectl("logs server")?;
        let api = text(&get(alpha, "service kubernetes")?, "/spec/clusterIP")?;
        let ca = beta.cluster.configuration().join("pki/ca.crt");
        until(1, "ok", || {
            beta.shell(&format!(
                "{CURL} --cacert {} https://[{api}]/livez",
                ca.display()
            ))
        })
    })
}

/// The store's members, the API servers and the API's virtual IP.
pub fn servers() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |fleet, machines| {
        start_without_ipv4(
            fleet,
            machines,
            &format!("up --virtual-ip={SUBNET}100"),
            "server",
        )?;
        let endpoints = "get endpointslice kubernetes --output=jsonpath={.endpoints}";
        until(3, SUBNET, || machines[1].kubectl(endpoints))?;
        machines[0].power_cut()?;
        let [_, beta, gamma] = &*machines;
        until(2, SUBNET, || beta.kubectl(endpoints))?;
        until(1, "ok", || {
            on_the_wire(
                fleet,
                &format!("{CURL} --insecure https://[{SUBNET}100]:6443/livez"),
            )
        })?;
        start_pod(beta, "late", "gamma")?;
        gamma.kubectl("exec late -- true").map(drop)
    })
}

const CURL: &str = "curl --silent --globoff --noproxy '*' --max-time 3";

fn give_addresses(fleet: &Fleet, machines: &mut [Machine]) -> Result<()> {
    on_the_wire(
        fleet,
        &format!("ip address add {SUBNET}1/64 dev wire nodad"),
    )?;
    for (number, machine) in (2..).zip(machines) {
        machine.address = format!("{SUBNET}{number}");
        let address = &machine.address;
        machine.shell(&format!(
            "ip address add {address}/64 dev eth0 nodad; ip -6 route add default via {SUBNET}1"
        ))?;
    }
    Ok(())
}

fn start_without_ipv4(fleet: &Fleet, machines: &mut [Machine], up: &str, role: &str) -> Result<()> {
    give_addresses(fleet, machines)?;
    machines
        .iter()
        .try_for_each(|machine| machine.shell("ip -4 address flush eth0").map(drop))?;
    machines[0].start(up)?;
    machines[1..]
        .iter()
        .try_for_each(|machine| machine.join(&machines[0], role).map(drop))?;
    load_image(machines)
}

fn load_image(machines: &[Machine]) -> Result<()> {
    let file = machines[0]
        .cluster
        .root()
        .join("peer.tar")
        .display()
        .to_string();
    std::fs::write(&file, peer()?.as_docker_saves_it(IMAGE)?)?;
    machines
        .iter()
        .try_for_each(|machine| machine.keelson("images", &["load", &file]).map(drop))
}

fn start_pod(server: &Machine, name: &str, node: &str) -> Result<Value> {
    let containers = json!([{ "name": "peer", "image": IMAGE, "imagePullPolicy": "Never" }]);
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } },
        "spec": { "nodeName": node, "containers": containers } });
    create(server, &pod)?;
    server.kubectl(&format!(
        "wait --for=condition=Ready pod/{name} --timeout=120s"
    ))?;
    get(server, &format!("pod {name}"))
}

fn expose(server: &Machine, name: &str) -> Result<Value> {
    let ports =
        ["TCP", "UDP"].map(|it| json!({ "name": it.to_lowercase(), "protocol": it, "port": 80 }));
    let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name }, "spec": {
        "type": "NodePort", "ipFamilyPolicy": "PreferDualStack", "selector": { "app": name }, "ports": ports } });
    create(server, &service)?;
    get(server, &format!("service {name}"))
}

fn ask(server: &Machine, pod: &str, protocol: &str, target: &str) -> Result<String> {
    server.kubectl(&format!("exec {pod} -- peer ask {protocol} {target} 1"))
}

/// The IPv6 address in a list of addresses, or of objects with one.
fn ipv6_of(list: &Value) -> Result<String> {
    let mut all = list
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| it.as_str().or(it["ip"].as_str()));
    Ok(all
        .find(|address| address.contains(':'))
        .ok_or_else(|| format!("no IPv6 address in {list}"))?
        .to_owned())
}

/// Everything reaches a pod on `beta` over IPv6. Returns that pod.
fn traffic(fleet: &Fleet, alpha: &Machine, beta: &Machine, dns: &str) -> Result<Value> {
    let (client, server) = (
        start_pod(alpha, "client", "node-1")?,
        start_pod(alpha, "server", "beta")?,
    );
    let service = expose(alpha, "server")?;
    let (from, pod) = (
        ipv6_of(&client["status"]["podIPs"])?,
        ipv6_of(&server["status"]["podIPs"])?,
    );
    let cluster_ip = ipv6_of(&service["spec"]["clusterIPs"])?;
    let responded = |protocol: &str, address: &str| {
        until(1, &format!("server {from}\n"), || {
            ask(alpha, "client", protocol, &format!("[{address}]:80"))
        })
    };
    responded("tcp", &pod)?;
    let (peer, node_port) = (program("peer")?, &service["spec"]["ports"][0]["nodePort"]);
    for protocol in ["tcp", "udp"] {
        responded(protocol, &cluster_ip)?;
        for machine in [alpha, beta] {
            let asking =
                |target: String| format!("'{}' ask {protocol} '{target}' 1", peer.display());
            until(1, "server ", || {
                on_the_wire(fleet, &asking(format!("[{}]:{node_port}", machine.address)))
            })?;
            until(1, "server ", || {
                machine.shell(&asking(format!("[{cluster_ip}]:80")))
            })?;
        }
    }
    until(1, &format!("{cluster_ip}\n"), || {
        alpha.kubectl("exec client -- peer find server")
    })?;
    until(1, "server.default.svc.cluster.local.", || {
        beta.shell(&format!("dig @{dns} +short -x {cluster_ip}"))
    })?;

    // Its backend has IPv6 endpoints only.
    let backend = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "six" },
        "spec": { "ipFamilies": ["IPv6"], "selector": { "app": "server" }, "ports": [{ "port": 80 }] } });
    create(alpha, &backend)?;
    alpha.kubectl("create ingress web --rule=shop.test/*=six:80")?;
    let through_gateways = || {
        [alpha, beta].into_iter().try_for_each(|machine| {
            let request = format!(
                "{CURL} --header Host:shop.test http://[{}]/",
                machine.address
            );
            until(1, "server fd00:", || on_the_wire(fleet, &request))
        })
    };
    through_gateways()?;
    until(2, SUBNET, || {
        alpha.kubectl("get ingress web --output=jsonpath={.status}")
    })?;

    let admit = |peers: Value| {
        let policy = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "server" },
            "spec": { "podSelector": { "matchLabels": { "app": "server" } }, "ingress": [{ "from": peers }] } });
        create(alpha, &policy)
    };
    let gateway = json!({ "namespaceSelector": {}, "podSelector": { "matchLabels": { "k8s-app": "keelson-gateway" } } });
    admit(json!([gateway]))?;
    eventually("the policy keeps the client out", || {
        match ask(alpha, "client", "tcp", &format!("[{pod}]:80")) {
            Err(error) if error.to_string().contains("TimedOut") => Ok(()),
            other => Err(format!("{other:?}").into()),
        }
    })?;
    through_gateways()?;
    admit(json!([{ "podSelector": { "matchLabels": { "app": "client" } } }]))?;
    responded("tcp", &pod)?;

    alpha.kubectl("label node beta keelson.dev/tunnel=always")?;
    for (machine, other) in [(alpha, &pod), (beta, &from)] {
        until(1, "keelson-vxlan", || {
            machine.shell(&format!("ip -6 route get {other}"))
        })?;
    }
    responded("tcp", &cluster_ip)?;
    Ok(server)
}
