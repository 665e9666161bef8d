//! NetworkPolicies as upstream's suites try them: who reaches whom among the pods a, b and c of
//! three namespaces.

use std::thread;

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;
use super::readme::name_of;

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::beside("network-policies", who_reaches_whom)];

const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const PODS: [&str; 3] = ["a", "b", "c"];
/// Every pod serves its name here.
const PORTS: [u16; 2] = [80, 81];

struct Peer {
    /// `x/a`.
    name: String,
    kubectl: Kubectl,
    address: String,
}

/// What is applied to the namespace x, and who then reaches whom at a port.
struct Case {
    name: &'static str,
    policies: Vec<Value>,
    port: u16,
    allows: fn(&str, &str) -> bool,
}

impl Case {
    /// A pod always reaches itself.
    fn admits(&self, from: &Peer, to: &Peer) -> bool {
        from.name == to.name || (self.allows)(&from.name, &to.name)
    }
}

fn who_reaches_whom(world: &World) -> Result<()> {
    let peers = peers(world)?;
    let in_x = peers[0].kubectl.clone();
    for case in cases(&peers) {
        let specs = case.policies.iter().enumerate();
        let items: Vec<Value> = specs
            .map(|(index, spec)| policy(&format!("policy-{index}"), spec))
            .collect();
        if !items.is_empty() {
            in_x.feed(
                "apply --filename=-",
                &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string(),
            )?;
        }
        reached(&peers, &case)?;
        in_x.run("delete networkpolicies --all")?;
    }

    services_are_checked_by_their_pods(&peers)?;
    the_first_packet_meets_the_policies(world, &peers)?;
    for peer in &peers {
        peer.kubectl
            .run(&format!("delete pod {} --wait=false", pod_of(&peer.name)))?;
    }
    Ok(())
}

fn peers(world: &World) -> Result<Vec<Peer>> {
    let image = world.image("busybox:1")?;
    let mut peers = Vec::new();
    for namespace in NAMESPACES {
        let name = format!("policy-{namespace}");
        let kubectl = world.namespace(&name)?;
        kubectl.run(&format!("label namespace {name} ns={namespace}"))?;
        for pod in PODS {
            let serve = PORTS
                .map(|port| format!("httpd -p {port} -h /www"))
                .join("; ");
            let script = format!(
                "mkdir /www; echo {namespace}/{pod} > /www/index.html; {serve}; exec tail -f /dev/null"
            );
            let ports =
                PORTS.map(|port| json!({"name": format!("serve-{port}"), "containerPort": port}));
            let object = json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod, "labels": {"pod": pod}},
                "spec": {"terminationGracePeriodSeconds": 0, "containers": [{
                    "name": "main", "image": image, "command": ["sh", "-c", script], "ports": ports,
                    // The node's own probes pass whatever the policies say.
                    "readinessProbe": {"httpGet": {"path": "/", "port": PORTS[0]}, "periodSeconds": 1},
                }]},
            });
            kubectl.feed("create --filename=-", &object.to_string())?;
            peers.push(Peer {
                name: format!("{namespace}/{pod}"),
                kubectl: kubectl.clone(),
                address: String::new(),
            });
        }
    }
    for peer in &mut peers {
        let pod = pod_of(&peer.name).to_owned();
        peer.kubectl.run(&format!(
            "wait --for=condition=Ready pod/{pod} --timeout=180s"
        ))?;
        let object = peer.kubectl.get(&format!("pod {pod}"))?;
        assert_eq!(name_of(&object)?, pod);
        peer.address = object["status"]["podIP"]
            .as_str()
            .ok_or("a running pod has an address")?
            .to_owned();
    }
    Ok(peers)
}

fn pod_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(_, pod)| pod)
}

fn policy(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec})
}

fn cases(peers: &[Peer]) -> Vec<Case> {
    let a = json!({"matchLabels": {"pod": "a"}});
    let b = json!({"matchLabels": {"pod": "b"}});
    let y = json!({"matchLabels": {"ns": "y"}});
    let not_x = json!({"matchExpressions": [{"key": "ns", "operator": "NotIn", "values": ["x"]}]});
    let (all, address_of_b) = (json!({}), format!("{}/32", peers[1].address));
    let case = |name, policies, port, allows| Case {
        name,
        policies,
        port,
        allows,
    };
    vec![
        case("no policy", vec![], 80, |_, _| true),
        case(
            "deny ingress",
            vec![json!({"podSelector": all})],
            80,
            |_, to| !to.starts_with('x'),
        ),
        case(
            "deny all",
            vec![json!({"podSelector": all, "policyTypes": ["Ingress", "Egress"]})],
            80,
            |from, to| !from.starts_with('x') && !to.starts_with('x'),
        ),
        case(
            "a pod of the same namespace, or any pod of another",
            vec![
                json!({"podSelector": a, "ingress": [{"from": [{"podSelector": b}, {"namespaceSelector": y}]}]}),
            ],
            80,
            |from, to| to != "x/a" || from == "x/b" || from.starts_with('y'),
        ),
        case(
            "both selectors of one peer, at another port",
            vec![json!({"podSelector": a, "ingress": [{
                "from": [{"namespaceSelector": not_x, "podSelector": b}], "ports": [{"port": "serve-81"}],
            }]})],
            81,
            |from, to| to != "x/a" || from == "y/b" || from == "z/b",
        ),
        case(
            "a range of ports that does not reach this one",
            vec![json!({"podSelector": a, "ingress": [{"ports": [{"port": 81, "endPort": 90}]}]})],
            80,
            |_, to| to != "x/a",
        ),
        case(
            "a block without one address",
            vec![
                json!({"podSelector": a, "policyTypes": ["Egress"], "egress": [{"to": [
                    {"ipBlock": {"cidr": "0.0.0.0/0", "except": [address_of_b]}},
                ]}]}),
            ],
            80,
            |from, to| from != "x/a" || to != "x/b",
        ),
        case(
            "what one policy denies, another admits",
            vec![
                json!({"podSelector": all}),
                json!({"podSelector": a, "ingress": [{}]}),
            ],
            80,
            |_, to| !to.starts_with('x') || to == "x/a",
        ),
    ]
}

fn reached(peers: &[Peer], case: &Case) -> Result<()> {
    let expected: Vec<String> = peers
        .iter()
        .map(|from| {
            let row: String = peers
                .iter()
                .map(|to| if case.admits(from, to) { '.' } else { 'X' })
                .collect();
            format!("{} {row}", from.name)
        })
        .collect();
    eventually(case.name, || {
        let seen = thread::scope(|scope| {
            let rows: Vec<_> = peers
                .iter()
                .map(|from| scope.spawn(|| row(from, peers, case)))
                .collect();
            rows.into_iter()
                .map(|row| row.join().expect("a probe does not panic"))
                .collect::<Result<Vec<_>>>()
        })?;
        if seen == expected {
            Ok(())
        } else {
            Err(format!("{seen:#?} instead of {expected:#?}").into())
        }
    })
}

/// All peers are asked at once, for those that are denied never respond.
fn row(from: &Peer, peers: &[Peer], case: &Case) -> Result<String> {
    let ask = |to: &Peer| {
        // On a busy machine some of the 81 requests are late, and that must not pass for a denial.
        let seconds = if case.admits(from, to) { 30 } else { 2 };
        format!(
            "timeout {seconds} wget -q -O - http://{}:{}/ 2>/dev/null &",
            to.address, case.port
        )
    };
    let script = peers.iter().map(ask).collect::<Vec<_>>().join(" ") + " wait";
    let responses =
        from.kubectl
            .run_words(&["exec", pod_of(&from.name), "--", "sh", "-c", &script])?;
    let row: String = peers
        .iter()
        .map(|to| {
            if responses.lines().any(|line| line == to.name) {
                '.'
            } else {
                'X'
            }
        })
        .collect();
    Ok(format!("{} {row}", from.name))
}

/// Behind the address of a Service are pods, and it is they whom a policy speaks of.
fn services_are_checked_by_their_pods(peers: &[Peer]) -> Result<()> {
    let [server, admitted, other] = [&peers[0], &peers[4], &peers[5]];
    server
        .kubectl
        .run("expose pod a --port=8080 --target-port=80")?;
    let service = server.kubectl.get("service a")?;
    let address = service["spec"]["clusterIP"]
        .as_str()
        .ok_or("a Service has an address")?;
    let admits = json!({"podSelector": {"matchLabels": {"pod": "a"}}, "ingress": [{
        "from": [{"namespaceSelector": {"matchLabels": {"ns": "y"}}, "podSelector": {"matchLabels": {"pod": "b"}}}],
        "ports": [{"port": 80}],
    }]});
    server.kubectl.feed(
        "create --filename=-",
        &policy("by-service", &admits).to_string(),
    )?;
    let script =
        format!("timeout 2 wget -q -O - http://{address}:8080/ 2>/dev/null || echo silence");
    for (from, expected) in [(admitted, "x/a"), (other, "silence")] {
        eventually(&format!("{} asks the Service", from.name), || {
            let response =
                from.kubectl
                    .run_words(&["exec", pod_of(&from.name), "--", "sh", "-c", &script])?;
            if response.trim() == expected {
                Ok(())
            } else {
                Err(response.into())
            }
        })?;
    }
    server
        .kubectl
        .run("delete service/a networkpolicy/by-service")
        .map(drop)
}

/// A pod that may not go out cannot do so in its first moment either.
fn the_first_packet_meets_the_policies(world: &World, peers: &[Peer]) -> Result<()> {
    let kubectl = &peers[0].kubectl;
    let denies =
        json!({"podSelector": {"matchLabels": {"first": "packet"}}, "policyTypes": ["Egress"]});
    kubectl.feed(
        "create --filename=-",
        &policy("from-the-start", &denies).to_string(),
    )?;
    let target = &peers[8].address;
    let script = format!("timeout 2 wget -q -O - http://{target}/ 2>/dev/null || echo silence");
    for attempt in 0..5 {
        let name = format!("first-{attempt}");
        let object = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"first": "packet"}},
            "spec": {"restartPolicy": "Never", "containers": [{
                "name": "main", "image": world.image("busybox:1")?, "command": ["sh", "-c", script],
            }]},
        });
        kubectl.feed("create --filename=-", &object.to_string())?;
        kubectl.run(&format!(
            "wait --for=jsonpath={{.status.phase}}=Succeeded pod/{name} --timeout=180s"
        ))?;
        assert_eq!(
            kubectl.run(&format!("logs {name}"))?.trim(),
            "silence",
            "attempt {attempt}"
        );
    }
    kubectl.run("delete networkpolicy from-the-start").map(drop)
}
