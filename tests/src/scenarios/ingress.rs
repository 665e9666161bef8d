//! Traffic gets in through the built-in gateway.

use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};

use super::World;
use super::asking::nodes;
use crate::harness::{Background, Kubectl, Result, Scenario, eventually, program, run};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::alone("ingress-with-policies-and-acme", ingress)];

const HOST: &str = "shop.test";

fn apply(kubectl: &Kubectl, version: &str, kind: &str, name: &str, spec: &Value) -> Result<()> {
    let object = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec });
    kubectl.feed("apply --filename=-", &object.to_string()).map(drop)
}

/// Prints the body, and then the status. `flags` are separated by blanks.
fn curl(node: &str, flags: &str) -> Result<String> {
    let resolve = format!("--resolve {HOST}:80:{node} --resolve {HOST}:443:{node}");
    let words = format!("--silent --noproxy * --max-time 20 --write-out %{{http_code}} {resolve} {flags}");
    Ok(run("curl", &words.split(' ').collect::<Vec<_>>(), None)?.stdout)
}

fn until(what: &str, wanted: &str, get: impl Fn() -> Result<String>) -> Result<()> {
    eventually(what, || get().and_then(|got| if got.contains(wanted) { Ok(()) } else { Err(got.into()) }))
}

fn ingress(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("ingress")?;
    let nodes = nodes(&kubectl)?;
    let on_all =
        |what, wanted, flags: &str| nodes.iter().try_for_each(|node| until(what, wanted, || curl(node, flags)));
    let is_open = |node: &String| TcpStream::connect((node.as_str(), 80)).is_ok();
    assert!(!nodes.iter().any(is_open), "port 80 is taken although there is no Ingress");

    kubectl.run(&format!("create deployment web --image={}", world.image("nginx:1")?))?;
    kubectl.run("expose deployment web --port=80")?;
    kubectl.run(&format!("create ingress web --rule={HOST}/*=web:80"))?;
    kubectl.run(
        "annotate ingress web nginx.ingress.kubernetes.io/proxy-connect-timeout=1 nginx.ingress.kubernetes.io/lua=x",
    )?;
    on_all("the page is served", "hello from version 1\n200", HOST)?;
    on_all("another host is not", "404", &format!("--header Host:other.test {HOST}"))?;
    let addresses = || kubectl.run("get ingress web --output=jsonpath={.status.loadBalancer.ingress[*].ip}");
    until("the Ingress has the nodes' addresses", &nodes.join(" "), addresses)?;
    until("the unknown annotation is reported", "UnsupportedAnnotation", || kubectl.run("get events"))?;

    // From the pod's own node too, and although connections are pooled.
    let policy = |spec: Value| apply(&kubectl, "networking.k8s.io/v1", "NetworkPolicy", "web", &spec);
    policy(json!({ "podSelector": {} }))?;
    on_all("the policy keeps the gateway out", "504", HOST)?;
    let gateway = json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } },
        "podSelector": { "matchLabels": { "k8s-app": "keelson-gateway" } } });
    policy(json!({ "podSelector": {}, "ingress": [{ "from": [gateway] }] }))?;
    on_all("the policy admits the gateway", "200", HOST)?;

    let (_servers, root) = certificate_authority(world, &nodes[0])?;
    kubectl.run("annotate ingress web keelson.dev/acme=true")?;
    on_all("the certificate is served", "version 1\n200", &format!("--cacert {root} https://{HOST}/"))?;
    on_all("HTTP redirects", "308", HOST)?;

    let as_node = "--as=system:node:node-2 --as-group=system:nodes";
    assert!(kubectl.refused(&format!("get secret web-tls {as_node}"), None)?.contains("Forbidden"));
    let system = kubectl.within("kube-system");
    assert!(system.refused(&format!("get secrets {as_node}"), None)?.contains("Forbidden"));
    assert!(!system.run(&format!("get secrets --selector=keelson.dev/gateway {as_node}"))?.contains("account"));

    system.run("delete configmap keelson-acme")?;
    kubectl.run("delete ingress,networkpolicy,deployment,service web")?;
    eventually("the ports are given back", || if nodes.iter().any(is_open) { Err("open".into()) } else { Ok(()) })
}

/// Starts pebble, to which the host's name leads to `node`, and names it to the cluster. Returns the file of its root certificate.
fn certificate_authority(world: &World, node: &str) -> Result<([Background; 2], String)> {
    let (address, file) =
        (world.cluster.gateway()?, |name: &str| world.cluster.root().join(name).display().to_string());
    let own = rcgen::generate_simple_self_signed([address.clone()])?;
    let settings = json!({ "listenAddress": format!("{address}:14000"), "managementListenAddress": format!("{address}:15000"),
        "certificate": file("pebble.crt"), "privateKey": file("pebble.key"), "httpPort": 80, "tlsPort": 443 });
    let contents = [own.cert.pem(), own.signing_key.serialize_pem(), json!({ "pebble": settings }).to_string()];
    for (name, content) in ["pebble.crt", "pebble.key", "pebble.json"].into_iter().zip(contents) {
        std::fs::File::create(file(name))?.write_all(content.as_bytes())?;
    }
    let resolver = format!("{address}:8053");
    let names = Background::start(program("peer")?, &["names", &resolver, &format!("{HOST}={node}")])?;
    let pebble = format!(
        "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config {} -dnsserver {resolver}",
        file("pebble.json")
    );
    let pebble = Background::start("env", &pebble.split(' ').collect::<Vec<_>>())?;
    let fetch =
        format!("--cacert {} --output {} https://{address}:15000/roots/0", file("pebble.crt"), file("root.crt"));
    until("pebble runs", "200", || curl(node, &fetch))?;
    let data =
        format!("--from-literal=directory=https://{address}:14000/dir --from-file=ca.crt={}", file("pebble.crt"));
    world.kubectl()?.within("kube-system").run(&format!("create configmap keelson-acme {data}"))?;
    Ok(([names, pebble], file("root.crt")))
}
