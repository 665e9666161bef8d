//! Traffic gets in through the built-in gateway.

use std::net::TcpStream;

use serde_json::{Value, json};

use super::World;
use super::asking::nodes;
use crate::harness::{Kubectl, Pebble, Result, Scenario, eventually, run};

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
    let head = format!("--head --http2-prior-knowledge --header Host:other.test --write-out exit=%{{exitcode}} {HOST}");
    on_all("a response to HEAD has no body", "exit=0", &head)?;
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

    let pebble = Pebble::start(&world.cluster.gateway()?, HOST, &nodes[0])?;
    let (system, root) = (kubectl.within("kube-system"), pebble.root_certificate());
    system.run(&format!("create configmap keelson-acme {}", pebble.configmap_flags()))?;
    kubectl.run("annotate ingress web keelson.dev/acme=true")?;
    on_all("the certificate is served", "version 1\n200", &format!("--cacert {root} https://{HOST}/"))?;
    on_all("HTTP redirects", "308", HOST)?;

    let as_node = "--as=system:node:node-2 --as-group=system:nodes";
    assert!(kubectl.refused(&format!("get secret web-tls {as_node}"), None)?.contains("Forbidden"));
    assert!(system.refused(&format!("get secrets {as_node}"), None)?.contains("Forbidden"));
    assert!(!system.run(&format!("get secrets --selector=keelson.dev/gateway {as_node}"))?.contains("account"));

    system.run("delete configmap keelson-acme")?;
    kubectl.run("delete ingress,networkpolicy,deployment,service web")?;
    eventually("the ports are given back", || if nodes.iter().any(is_open) { Err("open".into()) } else { Ok(()) })
}
