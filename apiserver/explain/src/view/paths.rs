//! Has the agents and the store's members probe each other. Only a caller who may list the nodes
//! causes probes.

use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::reach::{agents, servers};
use futures::future::join_all;
use keelson_grpc::paths::node_paths_client::NodePathsClient;
use keelson_grpc::paths::{
    DescribeRequest, Layer, Path, PodSelector, ProbeRequest, Target, Targets,
};
use keelson_objects::meta;
use keelson_objects::selector::label::Selector;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{View, parsed};
use crate::objects::{NODES, is_ready, mentions};
use crate::paths::{self, Fault, Survey};

const MAX_NODES: usize = 64;
/// The nodes form a ring, in which each probes this many on either side. Up to nine nodes, those
/// are all pairs.
const NEIGHBORS: usize = 4;
/// With more policies, the agents learn only their namespaces.
const MAX_POLICIES: usize = 1000;
const TIMEOUT: Duration = Duration::from_millis(2500);

#[derive(Clone)]
struct Agent {
    node: String,
    address: String,
    port: u16,
}

/// Probes the paths that touch `nodes`, or without any, all paths. Each call probes anew.
pub fn survey(view: &View, nodes: &[&str]) -> Survey {
    if !view.may_list(NODES, "") {
        return Survey::default();
    }
    let (agents, request) = (chosen(view, nodes), isolation(view));
    let probe = || {
        let (cluster, agents, request) =
            (view.caller.cluster.clone(), agents.clone(), request.clone());
        let probing = async move {
            Ok(<[_; 2]>::from(tokio::join!(
                probe_nodes(&cluster, &agents, &request),
                probe_members(&cluster, &agents)
            )))
        };
        let probed = view.wait(4 * TIMEOUT, probing).unwrap_or_default().concat();
        paths::describe_wireguard(&probed, nodes)
            .into_iter()
            .for_each(|line| view.note(line));
        let mut survey = Survey::of(&probed);
        survey
            .faults
            .retain(|fault| nodes.is_empty() || nodes.iter().any(|node| fault.touches(node)));
        survey
    };
    let first = probe();
    if !first.faults.iter().any(Fault::is_pod_network) {
        return first;
    }
    // A pod may have ended or a route may have been changing, so the fault has to show twice.
    let mut second = probe();
    second.faults.retain(|fault| {
        first
            .faults
            .iter()
            .any(|it| it.symptom == fault.symptom || it.node == fault.node)
    });
    second
}

/// Tells the agents which pods a NetworkPolicy selects.
fn isolation(view: &View) -> DescribeRequest {
    let policies = view.entries_unchecked(("networking.k8s.io", "networkpolicies"), "");
    let namespaces =
        BTreeSet::from_iter(policies.iter().map(|policy| policy.namespace().to_owned()));
    let selector = |policy: Value| PodSelector {
        namespace: meta::namespace(&policy).to_owned(),
        labels: Selector::from_value(&policy["spec"]["podSelector"])
            .map(|it| it.to_string())
            .unwrap_or_default(),
    };
    let isolated_pods = if policies.len() > MAX_POLICIES {
        Vec::new()
    } else {
        parsed(&policies).map(selector).collect()
    };
    DescribeRequest {
        isolated_namespaces: namespaces.into_iter().collect(),
        isolated_pods,
    }
}

fn chosen(view: &View, wanted: &[&str]) -> Vec<Agent> {
    let mut nodes = view.entries_unchecked(NODES, "");
    // A Node that no agent has registered names no container runtime.
    nodes.retain(|node| mentions(node, "containerd://"));
    if wanted.is_empty() && nodes.len() > MAX_NODES {
        view.note(format!(
            "The network was tried between {MAX_NODES} nodes. Ask about a node to try its paths."
        ));
    }
    nodes.sort_by_cached_key(|node| {
        (
            !wanted.contains(&node.name()),
            !mentions(node, "kubernetes.io/control-plane"),
        )
    });
    let agents = parsed(&nodes).filter(is_ready).filter_map(|node| {
        let (address, port) = agents::agent_address(&node)?;
        Some(Agent {
            node: meta::name(&node).to_owned(),
            address: address.to_owned(),
            port,
        })
    });
    agents
        .take(if wanted.is_empty() {
            MAX_NODES
        } else {
            MAX_NODES.min(wanted.len() + 2 * NEIGHBORS)
        })
        .collect()
}

fn node_at(agents: &[Agent], address: &str) -> Option<String> {
    agents
        .iter()
        .find(|agent| agent.address == address)
        .map(|agent| agent.node.clone())
}

async fn probe_members(cluster: &Cluster, agents: &[Agent]) -> Vec<Path> {
    let paths = cluster.store().member_paths().await;
    let nodes: HashMap<_, _> = paths
        .iter()
        .filter_map(|it| Some((&it.to, node_at(agents, &it.address)?)))
        .collect();
    let name = |member: &String| nodes.get(member).unwrap_or(member).clone();
    paths
        .iter()
        .map(|path| Path {
            from: name(&path.from),
            to: name(&path.to),
            ..path.clone()
        })
        .collect()
}

/// The kernel accepts the connection, so a busy agent does not look like a closed port.
async fn connect(
    from: &str,
    Agent {
        node,
        address,
        port,
    }: Agent,
) -> Path {
    let outcome = timeout(TIMEOUT, TcpStream::connect((address.as_str(), port))).await;
    let is_refused =
        matches!(&outcome, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused);
    let (from, received) = (from.to_owned(), matches!(outcome, Ok(Ok(_))).into());
    Path {
        from,
        to: node,
        address,
        port: port.into(),
        sent: 1,
        received,
        is_refused,
        ..Path::default()
    }
}

async fn probe_nodes(cluster: &Cluster, agents: &[Agent], request: &DescribeRequest) -> Vec<Path> {
    let this = node_at(agents, &cluster.settings().advertise_address.to_string());
    let connecting = agents
        .iter()
        .map(|agent| connect(this.as_deref().unwrap_or("the API server"), agent.clone()));
    let describing = agents.iter().filter(|_| agents.len() > 1).map(|agent| {
        timeout(TIMEOUT, async {
            let mut client =
                NodePathsClient::new(agents::channel(cluster, &agent.node).await.ok()?);
            Some((
                client.describe(request.clone()).await.ok()?.into_inner(),
                client,
            ))
        })
    });
    let (connections, described) = tokio::join!(join_all(connecting), join_all(describing));
    let servers = Vec::from_iter(
        servers::published(cluster)
            .iter()
            .map(|it| (it.ip().to_string(), it.port())),
    );
    let api_port = |agent: &Agent| {
        servers
            .iter()
            .find(|(address, _)| *address == agent.address)
            .map(|it| it.1)
    };
    let targets = |from: usize, to: usize| {
        let at = Target {
            address: agents[to].address.clone(),
            ..Target::default()
        };
        let mut targets = match &described[to] {
            _ if from.abs_diff(to).min(agents.len() - from.abs_diff(to)) > NEIGHBORS => Vec::new(),
            Ok(described) => described
                .iter()
                .flat_map(|(own, _)| own.targets.clone())
                .collect(),
            // The TLS handshake may have stalled on the very loss or MTU that is to be found.
            Err(_) => vec![Target {
                layer: Layer::Node.into(),
                mtu: 1500,
                ..at.clone()
            }],
        };
        let is_other_server =
            api_port(&agents[from]).is_some() && this.as_ref() != Some(&agents[from].node);
        let ports = api_port(&agents[to])
            .into_iter()
            .chain(is_other_server.then_some(agents[to].port));
        targets.extend(ports.map(|port| Target {
            port: port.into(),
            ..at.clone()
        }));
        (agents[to].node.clone(), Targets { targets })
    };
    let probing = (0..described.len()).map(|from| {
        let peers = (0..agents.len())
            .filter(|to| *to != from)
            .map(|to| targets(from, to))
            .collect();
        let described = described[from].as_ref().ok().cloned().flatten();
        async move {
            let (own, mut client) = described?;
            let response = timeout(
                2 * TIMEOUT,
                client.probe(ProbeRequest {
                    own: Some(own),
                    peers,
                }),
            )
            .await
            .ok()?
            .ok()?;
            let paths = response.into_inner().paths.into_iter().take(4 * MAX_NODES);
            Some(Vec::from_iter(paths.map(|path| Path {
                from: agents[from].node.clone(),
                ..path
            })))
        }
    });
    join_all(probing)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .chain(connections)
        .collect()
}
