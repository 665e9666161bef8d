//! Services reach their pods: by every kind of address, from every side, and by the rules that they
//! set.

use std::collections::BTreeSet;
use std::time::Duration;

use keelson_harness::{Kubectl, Result, Scenario, eventually, run};
use serde_json::{Value, json};

use super::World;
use super::asking::{Asker, nodes};
use super::readme::{name_of, pods_of};

pub const SCENARIOS: [Scenario<World>; 6] = [
    Scenario::beside("services-answer-on-every-side", every_side),
    Scenario::beside("services-keep-to-their-policies", policies),
    Scenario::beside("services-over-udp-and-without-endpoints", udp),
    Scenario::beside("services-follow-their-pods", following),
    Scenario::beside("services-forget-a-client-after-its-time", forgetting),
    Scenario::alone("services-come-back-when-somebody-flushes-them", flushed),
];

/// A Deployment of pods that tell who they are; returns their names.
fn serving(
    world: &World,
    kubectl: &Kubectl,
    name: &str,
    replicas: usize,
) -> Result<BTreeSet<String>> {
    kubectl.run(&format!(
        "create deployment {name} --image={} --replicas={replicas}",
        world.image("peer:1")?
    ))?;
    kubectl.run(&format!("rollout status deployment/{name} --timeout=180s"))?;
    names(kubectl, name)
}

fn names(kubectl: &Kubectl, app: &str) -> Result<BTreeSet<String>> {
    pods_of(kubectl, &format!("app={app}"))?
        .iter()
        .map(name_of)
        .collect()
}

pub fn service(kubectl: &Kubectl, name: &str, spec: &Value) -> Result<Value> {
    let object = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name }, "spec": spec });
    kubectl.feed("create --filename=-", &object.to_string())?;
    kubectl.get(&format!("service {name}"))
}

pub fn text(object: &Value, pointer: &str) -> Result<String> {
    match object.pointer(pointer) {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(Value::Number(number)) => Ok(number.to_string()),
        _ => Err(format!("no {pointer} in {object}").into()),
    }
}

fn every_side(world: &World) -> Result<()> {
    let kubectl = world.namespace("every-side")?;
    let pods = serving(world, &kubectl, "web", 3)?;
    let nodes = nodes(&kubectl)?;
    kubectl.run("expose deployment web --port=8080 --target-port=80 --type=LoadBalancer")?;
    kubectl.run(&format!(
        "expose deployment web --name=lent --port=8081 --target-port=80 --external-ip={}",
        nodes[1]
    ))?;
    let balanced = eventually("the load balancer has an address", || {
        text(
            &kubectl.get("service web")?,
            "/status/loadBalancer/ingress/0/ip",
        )
    })?;
    let web = kubectl.get("service web")?;
    let (inside, port) = (
        text(&web, "/spec/clusterIP")?,
        text(&web, "/spec/ports/0/nodePort")?,
    );
    let mut targets = vec![format!("{balanced}:8080"), format!("{}:8081", nodes[1])];
    targets.extend(nodes.iter().map(|node| format!("{node}:{port}")));
    let first = pods.first().ok_or("there are pods")?;
    for asker in [Asker::Pod(&kubectl, first), Asker::Node(1), Asker::Outside] {
        for target in &targets {
            world.served_by(&asker, "tcp", target, &pods)?;
        }
        if !matches!(asker, Asker::Outside) {
            world.served_by(&asker, "tcp", &format!("{inside}:8080"), &pods)?;
        }
    }
    let responses = world.ask(
        &Asker::Pod(&kubectl, first),
        "tcp",
        &format!("{inside}:8080"),
        10,
    )?;
    let own = text(&kubectl.get(&format!("pod {first}"))?, "/status/podIP")?;
    for response in responses.iter().filter(|response| response.who != *first) {
        assert_eq!(response.client, own, "a pod is seen under its own address");
    }
    kubectl.run("delete deployment,service --all").map(drop)
}

fn policies(world: &World) -> Result<()> {
    let kubectl = world.namespace("policies")?;
    let many = serving(world, &kubectl, "many", 3)?;
    let one = serving(world, &kubectl, "one", 1)?;
    let only = one.first().ok_or("there is a pod")?;
    let nodes = nodes(&kubectl)?;

    kubectl.run("expose deployment many --port=80 --session-affinity=ClientIP")?;
    let sticky = format!(
        "{}:80",
        text(&kubectl.get("service many")?, "/spec/clusterIP")?
    );
    let client = Asker::Pod(&kubectl, only);
    eventually("the Service responds", || {
        world.ask(&client, "tcp", &sticky, 1)
    })?;
    let seen: BTreeSet<_> = world
        .ask(&client, "tcp", &sticky, 20)?
        .into_iter()
        .map(|response| response.who)
        .collect();
    assert!(
        seen.len() == 1 && seen.is_subset(&many),
        "one client has one pod: {seen:?}"
    );

    let ports = json!([{ "port": 80 }]);
    let local = service(
        &kubectl,
        "local",
        &json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local",
            "selector": { "app": "one" }, "ports": ports,
        }),
    )?;
    let inside = format!("{}:80", text(&local, "/spec/clusterIP")?);
    let (port, health) = (
        text(&local, "/spec/ports/0/nodePort")?,
        text(&local, "/spec/healthCheckNodePort")?,
    );
    let home = text(&kubectl.get(&format!("pod {only}"))?, "/status/hostIP")?;
    for (number, node) in (1..).zip(&nodes) {
        let target = format!("{node}:{port}");
        let is_home = *node == home;
        eventually(
            &format!("the health check of {node} tells whether a pod is there"),
            || {
                let response = run(
                    "busybox",
                    &[
                        "wget",
                        "-q",
                        "-O",
                        "-",
                        &format!("http://{node}:{health}/healthz"),
                    ],
                    None,
                )?;
                let expected = if is_home {
                    response.succeeded()
                } else {
                    response.stderr.contains("503")
                };
                if expected {
                    Ok(())
                } else {
                    Err(format!("{response:?}").into())
                }
            },
        )?;
        if is_home {
            let response = eventually("the pod's node responds", || {
                world.ask(&Asker::Outside, "tcp", &target, 1)
            })?;
            assert_eq!(
                response[0].client,
                world.cluster.gateway()?,
                "the client is seen under its own address"
            );
            world.served_by(&Asker::Node(number), "tcp", &inside, &one)?;
        } else {
            assert!(
                world.ask(&Asker::Outside, "tcp", &target, 1).is_err(),
                "{node} has no pod and responds"
            );
            assert!(
                world.ask(&Asker::Node(number), "tcp", &inside, 1).is_err(),
                "{node} has no pod and is served"
            );
        }
    }
    // The only pod behind a Service asks for it.
    world.served_by(&client, "tcp", &inside, &one)?;
    kubectl.run("delete deployment,service --all").map(drop)
}

/// A client that stays away for longer than the Service says may get another pod.
fn forgetting(world: &World) -> Result<()> {
    let kubectl = world.namespace("forgetting")?;
    serving(world, &kubectl, "web", 3)?;
    let ports = json!([{ "port": 80 }]);
    let affinity = json!({ "clientIP": { "timeoutSeconds": 2 } });
    let spec = json!({ "selector": { "app": "web" }, "ports": ports, "sessionAffinity": "ClientIP", "sessionAffinityConfig": affinity });
    let target = format!(
        "{}:80",
        text(&service(&kubectl, "web", &spec)?, "/spec/clusterIP")?
    );
    let asker = Asker::Node(1);
    let first = eventually("the Service responds", || {
        world.ask(&asker, "tcp", &target, 11)
    })?;
    assert!(
        first.iter().all(|response| response.who == first[0].who),
        "{first:?}"
    );
    eventually("somebody else responds", || {
        // The time runs from the last connection on.
        std::thread::sleep(Duration::from_secs(3));
        let response = world.ask(&asker, "tcp", &target, 1)?;
        if response[0].who == first[0].who {
            Err(format!("{response:?}").into())
        } else {
            Ok(())
        }
    })?;
    kubectl.run("delete deployment,service --all").map(drop)
}

/// As `nft flush ruleset` or the reload of a firewall does it.
fn flushed(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("flushed")?;
    let pods = serving(world, &kubectl, "web", 2)?;
    kubectl.run("expose deployment web --port=80")?;
    let target = format!(
        "{}:80",
        text(&kubectl.get("service web")?, "/spec/clusterIP")?
    );
    let node = Asker::Node(1);
    world.served_by(&node, "tcp", &target, &pods)?;
    let network = format!("--net={}", world.cluster.network(1)?);
    for table in [
        "ip keelson-services",
        "bridge keelson-services",
        "ip keelson-cni",
        "ip keelson-dns",
        "ip keelson-policies",
    ] {
        // The test's own table stays: it keeps packets on this machine.
        let words = [
            &[network.as_str(), "nft", "delete", "table"][..],
            &table.split(' ').collect::<Vec<_>>(),
        ]
        .concat();
        run("nsenter", &words, None)?;
    }
    world.served_by(&node, "tcp", &target, &pods)?;
    let pod = pods.first().ok_or("there are pods")?;
    world.served_by(&Asker::Pod(&kubectl, pod), "tcp", "web:80", &pods)?;
    kubectl.run("delete deployment,service --all").map(drop)
}

fn udp(world: &World) -> Result<()> {
    let kubectl = world.namespace("udp")?;
    let pods = serving(world, &kubectl, "both", 2)?;
    let asking = serving(world, &kubectl, "client", 1)?;
    let client = Asker::Pod(&kubectl, asking.first().ok_or("there is a pod")?);
    let both = service(
        &kubectl,
        "both",
        &json!({ "type": "NodePort", "selector": { "app": "both" }, "ports": [
            { "name": "tcp", "port": 80 }, { "name": "udp", "port": 80, "protocol": "UDP" },
        ] }),
    )?;
    let inside = format!("{}:80", text(&both, "/spec/clusterIP")?);
    let outside = format!(
        "{}:{}",
        nodes(&kubectl)?[0],
        text(&both, "/spec/ports/1/nodePort")?
    );
    for (asker, target) in [
        (&client, &inside),
        (&Asker::Node(1), &inside),
        (&Asker::Outside, &outside),
    ] {
        world.served_by(asker, "udp", target, &pods)?;
    }
    world.served_by(&client, "tcp", &inside, &pods)?;

    kubectl.run("scale deployment both --replicas=0")?;
    for (asker, target) in [
        (&client, &inside),
        (&Asker::Node(1), &inside),
        (&Asker::Outside, &outside),
    ] {
        world.refused(asker, "udp", target)?;
    }
    world.refused(&client, "tcp", &inside)?;
    kubectl.run("delete deployment,service --all").map(drop)
}

/// Pods that come, go and are not ready, by a rollout and by a failing probe.
pub fn following(world: &World) -> Result<()> {
    let kubectl = world.namespace("following")?;
    serving(world, &kubectl, "web", 2)?;
    let asking = serving(world, &kubectl, "client", 1)?;
    let client = Asker::Pod(&kubectl, asking.first().ok_or("there is a pod")?);
    kubectl.run("expose deployment web --port=80")?;
    let target = format!(
        "{}:80",
        text(&kubectl.get("service web")?, "/spec/clusterIP")?
    );
    world.served_by(&client, "tcp", &target, &names(&kubectl, "web")?)?;

    let probe = json!([{ "name": "peer", "readinessProbe": {
        "exec": { "command": ["test", "!", "-e", "/tmp/away"] }, "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": 1,
    } }]);
    let patch = json!({ "spec": { "template": { "spec": { "containers": probe } } } }).to_string();
    kubectl.run_words(&["patch", "deployment", "web", "--patch", &patch])?;
    kubectl.run("rollout status deployment/web --timeout=180s")?;
    let mut pods = names(&kubectl, "web")?;
    world.served_by(&client, "tcp", &target, &pods)?;

    let away = pods.pop_first().ok_or("there are pods")?;
    kubectl.run(&format!("exec {away} -- touch /tmp/away"))?;
    world.served_by(&client, "tcp", &target, &pods)?;
    kubectl.run(&format!("exec {away} -- rm /tmp/away"))?;
    pods.insert(away);
    world.served_by(&client, "tcp", &target, &pods)?;
    kubectl.run("delete deployment,service --all").map(drop)
}
