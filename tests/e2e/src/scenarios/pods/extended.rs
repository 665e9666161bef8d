//! A second scheduler, with a configuration of its own and an extender that hands out moorings.

use std::sync::{Arc, Mutex, PoisonError};

use keelson_harness::{
    Api, Background, JsonServer, Kubectl, Result, Scenario, eventually, program,
};
use serde_json::{Value, json};

use super::{create, idle, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::beside("pods-are-placed-by-an-extender", extended)];

const MOORING: &str = "example.com/mooring";
const PODS: &str = "/api/v1/namespaces/extended/pods";
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// How many nodes there were to choose from, each time that the extender was asked.
type Asked = Arc<Mutex<Vec<usize>>>;

fn extended(world: &World) -> Result<()> {
    let kubectl = world.namespace("extended")?;
    let asked = Asked::default();
    let (api, noted) = (kubectl.api.clone(), asked.clone());
    let extender =
        JsonServer::start(move |path, arguments| respond(&api, &noted, path, arguments))?;
    let configuration = json!({
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": { "kubeconfig": world.cluster.configuration().join("scheduler.kubeconfig") },
        "leaderElection": { "leaderElect": false },
        "profiles": [{ "schedulerName": "harbour-master" }],
        "extenders": [{
            "urlPrefix": format!("https://{}", extender.address), "httpTimeout": "60s", "weight": 100,
            "enableHTTPS": true, "tlsConfig": { "serverName": JsonServer::NAME, "caData": extender.ca },
            "filterVerb": "filter", "prioritizeVerb": "prioritize", "preemptVerb": "preempt", "bindVerb": "bind",
        }],
    });
    let file = world.cluster.root().join("harbour-master.json");
    std::fs::write(&file, configuration.to_string())?;
    let pod = |name: &str, moorings: u8, class: &str| {
        let mut spec = idle(world)?;
        spec["schedulerName"] = "harbour-master".into();
        spec["priorityClassName"] = class.into();
        spec["containers"][0]["resources"] = json!({ "limits": { MOORING: moorings } });
        create(&kubectl, name, spec)
    };
    offer(&kubectl, &json!("1"))?;

    // They wait together, and each is decided after the one before. For these the extender has no
    // scores.
    ["one", "two", "three"]
        .into_iter()
        .try_for_each(|name| pod(name, 1, ""))?;
    let _scheduler = Background::start(
        program("scheduler")?,
        &["--secure-port=0", &format!("--config={}", file.display())],
    )?;
    for name in ["one", "two", "three"] {
        shows(
            &kubectl,
            name,
            "/metadata/annotations/bound-by",
            &json!("extender"),
        )?;
    }
    assert_eq!(
        *asked.lock().unwrap_or_else(PoisonError::into_inner),
        [3, 2, 1]
    );

    pod("choosy", 0, "")?;
    shows(&kubectl, "choosy", "/spec/nodeName", &json!("node-3"))?;
    pod("puzzling", 0, "")?;
    shows(
        &kubectl,
        "puzzling",
        "/status/conditions/0/reason",
        &json!("SchedulerError"),
    )?;
    shows(
        &kubectl,
        "puzzling",
        "/status/conditions/0/message",
        &json!("no idea"),
    )?;
    pod("deep", 0, "")?;
    let why = "0/3 nodes are available: 3 too shallow. no new claims to deallocate, preemption: 0/3 nodes are available: \
               3 No preemption victims found for incoming pod.";
    shows(
        &kubectl,
        "deep",
        "/status/conditions/0/message",
        &json!(why),
    )?;
    kubectl.run("annotate node node-1 dredged=yes")?;
    shows(&kubectl, "deep", "/spec/nodeName", &json!("node-1"))?;

    // Three pods could make room, but the extender lets only one be preempted.
    kubectl.run("create priorityclass pilot --value=10")?;
    let node = kubectl.get("pod one")?["spec"]["nodeName"].take();
    pod("pilot", 1, "pilot")?;
    shows(&kubectl, "pilot", "/spec/nodeName", &node)?;
    for name in ["two", "three"] {
        assert!(
            kubectl.get(&format!("pod {name}"))?["metadata"]["deletionTimestamp"].is_null(),
            "{name}"
        );
    }

    kubectl.run("delete pods --all")?;
    kubectl.run("delete priorityclass pilot")?;
    kubectl.run("annotate node node-1 dredged-")?;
    offer(&kubectl, &Value::Null)
}

/// So many moorings on each node.
fn offer(kubectl: &Kubectl, moorings: &Value) -> Result<()> {
    for node in NODES {
        let status = json!({ "status": { "capacity": { MOORING: moorings } } });
        kubectl.api.call(
            "PATCH",
            &format!("/api/v1/nodes/{node}/status"),
            Some(&status),
        )?;
    }
    NODES.into_iter().try_for_each(|node| {
        eventually("the node offers them", || {
            let offered = &kubectl.get(&format!("node {node}"))?["status"]["allocatable"];
            if offered[MOORING] == *moorings {
                Ok(())
            } else {
                Err(offered.to_string().into())
            }
        })
    })
}

fn respond(api: &Api, asked: &Asked, path: &str, arguments: &Value) -> Result<Value> {
    let pod = arguments["Pod"]["metadata"]["name"]
        .as_str()
        .unwrap_or_default();
    let nodes = arguments["Nodes"]["items"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    Ok(match (path, pod) {
        ("/filter", "puzzling") => json!({ "Error": "no idea" }),
        ("/filter", _) => {
            asked
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(nodes.len());
            let does = |node: &&Value| {
                pod != "deep" || node["metadata"]["annotations"]["dredged"] == "yes"
            };
            let failed = NODES
                .map(|node| (node.to_owned(), json!("too shallow")))
                .into_iter()
                .collect();
            json!({ "Nodes": { "items": nodes.iter().filter(does).collect::<Vec<_>>() }, "FailedNodes": Value::Object(failed) })
        }
        ("/prioritize", "choosy") => json!([{ "Host": "node-3", "Score": 10 }]),
        ("/preempt", _) => {
            let offers = arguments["NodeNameToVictims"]
                .as_object()
                .ok_or("it names no victims")?;
            let mut victims = offers
                .iter()
                .map(|(node, victims)| (node, &victims["Pods"][0]["metadata"]));
            let (node, victim) = victims
                .find(|(_, victim)| victim["name"] == "one")
                .ok_or("one is no victim")?;
            json!({ "NodeNameToMetaVictims": { node: { "Pods": [{ "UID": victim["uid"] }] } } })
        }
        ("/bind", _) => {
            let name = arguments["PodName"].as_str().ok_or("it names no pod")?;
            let metadata = json!({ "name": name, "uid": arguments["PodUID"], "annotations": { "bound-by": "extender" } });
            let binding = json!({ "metadata": metadata, "target": { "kind": "Node", "name": arguments["Node"] } });
            api.call("POST", &format!("{PODS}/{name}/binding"), Some(&binding))?;
            json!({})
        }
        _ => return Err("not served".into()),
    })
}
