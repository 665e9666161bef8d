//! The kinds of Gateway API that need more than the gateway's own process: forwarded ports,
//! addresses of pools, and the CAs of backends. Its definitions here have no schemas.

use std::collections::BTreeSet;

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;
use super::asking::{Asker, nodes};
use super::ingress::{self, curl, until};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::alone(
    "gateway-api-ports-addresses-and-policies",
    gateway_api,
)];

const GROUP: &str = "gateway.networking.k8s.io";
const KINDS: [(&str, &str); 7] = [
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("ListenerSet", "listenersets"),
    ("HTTPRoute", "httproutes"),
    ("TCPRoute", "tcproutes"),
    ("UDPRoute", "udproutes"),
    ("BackendTLSPolicy", "backendtlspolicies"),
];

fn define(kubectl: &Kubectl) -> Result<()> {
    for (kind, plural) in KINDS {
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let version = json!({ "name": "v1", "served": true, "storage": true, "schema": schema, "subresources": { "status": {} } });
        let scope = if kind == "GatewayClass" {
            "Cluster"
        } else {
            "Namespaced"
        };
        let definition = json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{GROUP}"), "annotations": { "api-approved.kubernetes.io": "unapproved" } },
            "spec": { "group": GROUP, "scope": scope, "names": { "kind": kind, "plural": plural }, "versions": [version] } });
        kubectl.feed("create --filename=-", &definition.to_string())?;
    }
    KINDS.iter().try_for_each(|(_, plural)| {
        eventually("it is served", || kubectl.run(&format!("get {plural}"))).map(drop)
    })
}

fn apply(kubectl: &Kubectl, kind: &str, name: &str, spec: Value) -> Result<()> {
    ingress::apply(kubectl, &format!("{GROUP}/v1"), kind, name, &spec)
}

/// Gives the namespace a Gateway with port 7000 for TCP and UDP, and a pod behind it. Returns the
/// pod's name.
fn forward(
    world: &World,
    kubectl: &Kubectl,
    name: &str,
    addresses: &[&str],
) -> Result<BTreeSet<String>> {
    kubectl.run(&format!("run {name} --image={}", world.image("peer:1")?))?;
    let ports =
        ["TCP", "UDP"].map(|it| json!({ "name": it.to_lowercase(), "protocol": it, "port": 7000 }));
    let of_service = ports.clone().map(|mut port| {
        port["targetPort"] = 80.into();
        port
    });
    ingress::apply(
        kubectl,
        "v1",
        "Service",
        name,
        &json!({ "selector": { "run": name }, "ports": of_service }),
    )?;
    let addresses = Vec::from_iter(addresses.iter().map(|address| json!({ "value": address })));
    let sets = json!({ "namespaces": { "from": "All" } });
    let gateway = json!({ "gatewayClassName": "keelson", "addresses": addresses, "listeners": ports, "allowedListeners": sets });
    apply(kubectl, "Gateway", name, gateway)?;
    let route = json!({ "parentRefs": [{ "name": name }], "rules": [{ "backendRefs": [{ "name": name, "port": 7000 }] }] });
    ["TCPRoute", "UDPRoute"]
        .into_iter()
        .try_for_each(|kind| apply(kubectl, kind, name, route.clone()))?;
    Ok([name.to_owned()].into())
}

fn gateway_api(world: &mut World) -> Result<()> {
    let world = &*world;
    let (shop, lab) = (
        world.namespace("gateway-api-shop")?,
        world.namespace("gateway-api-lab")?,
    );
    let (system, nodes, slot) = (
        shop.within("kube-system"),
        nodes(&shop)?,
        world.cluster.slot()?,
    );
    let [own, of_class] = [200, 201].map(|last| format!("172.29.{slot}.{last}"));
    let why = |words: &str| {
        let words = Vec::from_iter(words.split(' ').map(str::to_owned));
        Ok(world
            .cluster
            .keelson("why", &words)
            .map_or_else(|error| error.to_string(), |output| output.stdout))
    };
    define(&shop)?;

    // The same port, at the nodes' addresses for one team and at an address of a pool for the
    // other.
    let (of_shop, of_lab) = (
        forward(world, &shop, "shared", &[])?,
        forward(world, &lab, "own", &[&own])?,
    );
    until("there is no such address yet", "AddressNotUsable", || {
        why("--namespace=gateway-api-lab")
    })?;
    system.run(&format!(
        "create configmap load-balancer-pools --from-literal=lan={own},{of_class}"
    ))?;
    let check = || {
        ["tcp", "udp"].into_iter().try_for_each(|protocol| {
            nodes.iter().try_for_each(|it| {
                world.served_by(&Asker::Outside, protocol, &format!("{it}:7000"), &of_shop)
            })?;
            world.served_by(&Asker::Outside, protocol, &format!("{own}:7000"), &of_lab)
        })
    };
    check()?;
    world
        .cluster
        .keelson("restart", &["gateway-node-1".to_owned()])?;
    check()?;
    ingress::apply(
        &lab,
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "none",
        &json!({ "podSelector": {} }),
    )?;
    eventually("the policy keeps datagrams out", || {
        match world.ask(&Asker::Outside, "udp", &format!("{own}:7000"), 1) {
            Ok(responses) => Err(format!("{responses:?}").into()),
            Err(_) => Ok(()),
        }
    })?;

    // A ListenerSet of the first team on the second one's address, with a backend whose CA is in a
    // ConfigMap.
    let parent = json!({ "namespace": "gateway-api-lab", "name": "own" });
    let listener =
        json!({ "name": "http", "protocol": "HTTP", "port": 80, "hostname": "shop.test" });
    apply(
        &shop,
        "ListenerSet",
        "web",
        json!({ "parentRef": parent, "listeners": [listener] }),
    )?;
    let port =
        shop.get("node node-1")?["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].take();
    let agents = json!({ "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": "agent", "labels": { "kubernetes.io/service-name": "agent" } },
        "endpoints": [{ "addresses": [nodes[0]] }], "ports": [{ "port": port }] });
    shop.feed("create --filename=-", &agents.to_string())?;
    ingress::apply(
        &shop,
        "v1",
        "Service",
        "agent",
        &json!({ "ports": [{ "port": 443 }] }),
    )?;
    let rules = json!([{ "backendRefs": [{ "name": "agent", "port": 443 }] }]);
    apply(
        &shop,
        "HTTPRoute",
        "web",
        json!({ "parentRefs": [{ "kind": "ListenerSet", "name": "web" }], "rules": rules }),
    )?;
    let policy = |config_map: &str| {
        let validation = json!({ "hostname": "node-1", "caCertificateRefs": [{ "kind": "ConfigMap", "name": config_map }] });
        apply(
            &shop,
            "BackendTLSPolicy",
            "agent",
            json!({ "targetRefs": [{ "kind": "Service", "name": "agent" }], "validation": validation }),
        )
    };
    policy("ca")?;
    until(
        "it is closed without its CA",
        "has no valid CA\n502",
        || curl(&own, "shop.test"),
    )?;
    until(
        "why names the ConfigMap",
        "gateway-api-shop/ca cannot be used",
        || why("--namespace=gateway-api-shop"),
    )?;
    let set_authority = |pem: &str| {
        let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "ca" }, "data": { "ca.crt": pem } });
        shop.feed("apply --filename=-", &map.to_string())
    };
    set_authority(
        shop.get("configmap kube-root-ca.crt")?["data"]["ca.crt"]
            .as_str()
            .ok_or("no CA")?,
    )?;
    until("the node agent itself responds", "401", || {
        curl(&own, "shop.test/pods")
    })?;
    set_authority(
        &rcgen::generate_simple_self_signed(["other".to_owned()])?
            .cert
            .pem(),
    )?;
    until(
        "pooled connections are given up with the CA",
        "is of no CA",
        || curl(&own, "shop.test"),
    )?;

    // All Ingresses of a class get its address.
    shop.run(&format!(
        "annotate ingressclass keelson keelson.dev/service-type=LoadBalancer metallb.io/loadBalancerIPs={of_class}"
    ))?;
    shop.run("create ingress web --rule=shop.test/*=shared:7000")?;
    until(
        "the Ingress has the address",
        &format!("[{of_class}]"),
        || {
            Ok(format!(
                "[{}]",
                shop.run("get ingress web --output=jsonpath={.status.loadBalancer.ingress[*].ip}")?
            ))
        },
    )?;
    until("it is served there", "200", || curl(&of_class, "shop.test"))?;

    shop.run(
        "annotate ingressclass keelson keelson.dev/service-type- metallb.io/loadBalancerIPs-",
    )?;
    shop.run("delete ingress,pod --all")?;
    lab.run("delete networkpolicy,pod --all")?;
    shop.run(&format!(
        "delete customresourcedefinitions {}",
        KINDS
            .map(|(_, plural)| format!("{plural}.{GROUP}"))
            .join(" ")
    ))?;
    ingress::until_nothing_is_served(&system)?;
    system.run("delete configmap load-balancer-pools").map(drop)
}
