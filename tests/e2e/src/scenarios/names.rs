//! Names resolve in pods, as the Kubernetes DNS specification has them.

use std::collections::BTreeSet;

use keelson_harness::{Kubectl, Output, Result, Scenario, eventually, run};
use serde_json::json;

use super::World;
use super::readme::{name_of, pods_of};
use super::world::OUTSIDE;

pub const SCENARIOS: [Scenario<World>; 4] = [
    Scenario::beside("names-of-services", services),
    Scenario::beside("names-of-pods", pods),
    Scenario::beside("names-of-the-outside", outside),
    Scenario::beside("names-for-dig", dig),
];

/// A pod that only asks.
pub(super) fn client(world: &World, kubectl: &Kubectl) -> Result<()> {
    kubectl.run(&format!("run client --image={}", world.image("peer:1")?))?;
    kubectl
        .run("wait --for=condition=Ready pod/client --timeout=120s")
        .map(drop)
}

/// How a pod finds addresses: with the C libraries of most images.
const RESOLVERS: [&[&str]; 2] = [&["peer", "find"], &["musl-find"]];

fn find(kubectl: &Kubectl, resolver: &[&str], name: &str) -> Result<Output> {
    kubectl.attempt_words(
        &[&["exec", "client", "--"], resolver, &[name]].concat(),
        None,
    )
}

/// Waits until every resolver finds those addresses for a name.
pub(super) fn finds(kubectl: &Kubectl, name: &str, wanted: &BTreeSet<String>) -> Result<()> {
    for resolver in RESOLVERS {
        eventually(&format!("{name} is {wanted:?} for {}", resolver[0]), || {
            let found = find(kubectl, resolver, name)?;
            let seen: BTreeSet<String> = found.stdout.lines().map(str::to_owned).collect();
            if found.succeeded() && seen == *wanted {
                Ok(())
            } else {
                Err(format!("{found:?}").into())
            }
        })?;
    }
    Ok(())
}

/// None of the resolvers finds anything, and each says so itself.
fn does_not_find(kubectl: &Kubectl, name: &str) -> Result<()> {
    for resolver in RESOLVERS {
        let found = find(kubectl, resolver, name)?;
        let said = ["Name or service not known", "Name does not resolve"];
        assert!(
            said.iter().any(|text| found.stderr.contains(text)),
            "{name}: {found:?}"
        );
    }
    Ok(())
}

pub fn services(world: &World) -> Result<()> {
    let kubectl = world.namespace("named")?;
    let elsewhere = world.namespace("elsewhere")?;
    client(world, &kubectl)?;
    client(world, &elsewhere)?;
    kubectl.run(&format!(
        "create deployment web --image={} --replicas=2",
        world.image("nginx:1")?
    ))?;
    let ports = json!([{ "name": "http", "port": 80 }]);
    let object = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" },
        "spec": { "selector": { "app": "web" }, "ports": ports } });
    kubectl.feed("create --filename=-", &object.to_string())?;
    kubectl.run("create service externalname other --external-name=web.named.svc.cluster.local")?;
    kubectl.run("rollout status deployment/web --timeout=180s")?;

    for (asker, name) in [
        (&kubectl, "web"),
        (&kubectl, "web.named"),
        (&kubectl, "web.named.svc"),
        (&kubectl, "web.named.svc.cluster.local"),
        (&kubectl, "web.named.svc.cluster.local."),
        (&kubectl, "other"),
        (&elsewhere, "web.named"),
    ] {
        eventually(&format!("http://{name} responds"), || {
            let response = asker.run(&format!("exec client -- wget -q -O - http://{name}"))?;
            if response == "hello from version 1\n" {
                Ok(())
            } else {
                Err(response.into())
            }
        })?;
    }
    let address = kubectl.run("get service web --output=jsonpath={.spec.clusterIP}")?;
    finds(&kubectl, "web", &BTreeSet::from([address.clone()]))?;
    finds(
        &kubectl,
        "kubernetes.default",
        &BTreeSet::from(["10.96.0.1".to_owned()]),
    )?;
    // A short name is of the pod's own namespace.
    does_not_find(&elsewhere, "web")?;

    for (question, response) in [
        (
            "-type=srv _http._tcp.web.named.svc.cluster.local",
            "80 web.named.svc.cluster.local",
        ),
        (address.as_str(), "name = web.named.svc.cluster.local"),
    ] {
        let printed = kubectl.run(&format!("exec client -- nslookup {question}"))?;
        assert!(printed.contains(response), "{printed}");
    }
    for kubectl in [kubectl, elsewhere] {
        kubectl.run("delete deployment,service,pod --all")?;
    }
    Ok(())
}

/// A headless Service is the addresses of its pods, and those with a host name have names of their
/// own.
fn pods(world: &World) -> Result<()> {
    let kubectl = world.namespace("headless")?;
    client(world, &kubectl)?;
    let image = world.image("peer:1")?;
    let object = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "all" },
        "spec": { "clusterIP": "None", "selector": { "app": "member" }, "ports": [{ "name": "http", "port": 80 }] } });
    kubectl.feed("create --filename=-", &object.to_string())?;
    for name in ["first", "second"] {
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": "member" } }, "spec": {
            "hostname": name, "subdomain": "all", "containers": [{ "name": "main", "image": image }] } });
        kubectl.feed("create --filename=-", &pod.to_string())?;
    }
    kubectl.run("wait --for=condition=Ready pod/first pod/second --timeout=120s")?;
    let mut addresses = BTreeSet::new();
    for pod in pods_of(&kubectl, "app=member")? {
        let address = pod["status"]["podIP"]
            .as_str()
            .ok_or("a running pod has an address")?
            .to_owned();
        finds(
            &kubectl,
            &format!("{}.all", name_of(&pod)?),
            &BTreeSet::from([address.clone()]),
        )?;
        let dashed = format!("{}.headless.pod.cluster.local", address.replace('.', "-"));
        finds(&kubectl, &dashed, &BTreeSet::from([address.clone()]))?;
        addresses.insert(address);
    }
    finds(&kubectl, "all", &addresses)?;
    kubectl.run("delete service,pod --all").map(drop)
}

/// Names that are not the cluster's are asked of the node's name servers, and found by the node's
/// search path too.
fn outside(world: &World) -> Result<()> {
    let kubectl = world.namespace("outside")?;
    client(world, &kubectl)?;
    let (name, address) = OUTSIDE;
    kubectl.run(&format!(
        "create service externalname alias --external-name={name}"
    ))?;
    let address = BTreeSet::from([address.to_owned()]);
    for name in [name, "ship", "alias"] {
        finds(&kubectl, name, &address)?;
    }
    does_not_find(&kubectl, "wreck.outside.test")?;
    kubectl.run("delete service,pod --all").map(drop)
}

/// Every way to ask that a whole resolver has, on a node. What is printed is what the server said,
/// and no warning.
fn dig(world: &World) -> Result<()> {
    const API: &str = "kubernetes.default.svc.cluster.local";
    let network = format!("--net={}", world.cluster.network(1)?);
    let table: [(&[&str], &[&str]); 8] = [
        (
            &[API],
            &["status: NOERROR", "EDNS: version: 0, flags:;", "10.96.0.1"],
        ),
        (
            &["+dnssec", API],
            &[
                "status: NOERROR",
                "EDNS: version: 0, flags: do;",
                "10.96.0.1",
            ],
        ),
        (
            &["+tcp", "+noedns", API],
            &["status: NOERROR", "ADDITIONAL: 0", "10.96.0.1"],
        ),
        (
            &["+edns=1", "+noednsnegotiation", API],
            &["status: BADVERS", "EDNS: version: 0"],
        ),
        (
            &[
                "-t",
                "srv",
                "_https._tcp.kubernetes.default.svc.cluster.local",
            ],
            &["status: NOERROR", "443 kubernetes.default"],
        ),
        (
            &["-t", "aaaa", API],
            &["status: NOERROR", "ANSWER: 0", "SOA"],
        ),
        (
            &["nobody.default.svc.cluster.local"],
            &["status: NXDOMAIN", "SOA"],
        ),
        (&["-x", "10.96.0.1"], &["status: NOERROR", API]),
    ];
    for (words, expected) in table {
        let common = [
            network.as_str(),
            "dig",
            "@10.96.0.10",
            "+tries=1",
            "+time=5",
        ];
        let output = run("nsenter", &[&common[..], words].concat(), None)?;
        let text = &output.stdout;
        let is_well =
            !text.contains("malformed") && !text.contains("recursion requested but not available");
        assert!(
            output.succeeded() && is_well && expected.iter().all(|part| text.contains(part)),
            "{words:?}: {text}"
        );
    }
    Ok(())
}
