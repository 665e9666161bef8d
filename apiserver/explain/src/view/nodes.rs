//! Asks the nodes what they have lately seen, and keeps what concerns pods that the caller may
//! observe.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use apiserver_cluster::reach::agents;
use keelson_grpc::observation::connection::Outcome;
use keelson_grpc::observation::observer_client::ObserverClient;
use keelson_grpc::observation::{Lookup, Observations, ObserveRequest, Response, Seen, Strain};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::parties::{Directory, Identity, Party};
use super::{View, Visible, parsed};
use crate::model::Pod;
use crate::objects::{NODES, PODS, counted, listed};

/// All are asked at once.
const MAX_NODES: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(3);
/// The newest are kept.
const MAX_CONNECTIONS: usize = 20_000;

pub struct Traffic {
    pub outcome: Outcome,
    pub client: Party,
    pub server: Party,
    pub protocol: &'static str,
    pub port: i64,
    pub seen: Seen,
}

#[derive(Default)]
pub struct OfPod {
    pub lookups: Vec<Lookup>,
    pub strains: Vec<Strain>,
}

#[derive(Default)]
pub struct OfNodes {
    /// The newest first.
    pub traffic: Vec<Traffic>,
    /// The errors that the gateway sent to clients. An error for a request that matched no rule may
    /// concern any tenant's host.
    pub responses: Vec<Response>,
    /// The shortest time for which one of the nodes has counted flows.
    pub counted_seconds: Option<u32>,
    /// The nodes that have responded with all that they observe.
    pub complete: HashSet<String>,
    /// What was seen of each pod, keyed by node name and pod UID, because a node is trusted only
    /// about its own pods. The empty UID stands for the machine.
    pods: HashMap<(String, String), OfPod>,
}

impl OfNodes {
    pub fn of_pod(&self, view: &Visible, pod: &Pod) -> Option<&OfPod> {
        let found = self
            .pods
            .get(&(pod.spec.node_name.clone(), pod.uid.clone()));
        found.filter(|_| view.may_observe(&pod.namespace))
    }

    pub fn of_machine(&self, node: &str) -> &[Strain] {
        self.pods
            .get(&(node.to_owned(), String::new()))
            .map_or(&[], |machine| &machine.strains)
    }

    /// Returns the UIDs of the pods about which anything was observed.
    pub fn uids(&self) -> impl Iterator<Item = &str> {
        let parties = self
            .traffic
            .iter()
            .flat_map(|traffic| [&traffic.client, &traffic.server]);
        parties
            .filter_map(Party::pod)
            .map(|pod| &*pod.uid)
            .chain(self.pods.keys().map(|(_, uid)| uid.as_str()))
    }
}

/// Collects the nodes' observations of a namespace, or of all if `namespace` is empty. With
/// `flows`, the result has only connections, and includes accepted ones.
pub fn observe(view: &View, namespace: &str, flows: bool) -> OfNodes {
    combine(
        view,
        namespace,
        ask(
            view,
            ObserveRequest {
                namespace: namespace.to_owned(),
                flows,
            },
        ),
    )
}

/// Takes each node's name and reply.
pub fn combine(view: &Visible, namespace: &str, replies: Vec<(String, Observations)>) -> OfNodes {
    let mut all = OfNodes::default();
    // Both ends' nodes may have seen a connection. One that a node has accepted is kept with that
    // node's index.
    let mut connections: HashMap<(Outcome, IpAddr, IpAddr, u32, u32, usize), Seen> = HashMap::new();
    let mut names = Vec::new();
    let is_wanted = |own: &str| (namespace.is_empty() || own == namespace) && view.may_observe(own);
    for (node, seen) in replies {
        names.push(node.clone());
        all.complete
            .extend(seen.unseen.is_empty().then(|| node.clone()));
        all.counted_seconds = all
            .counted_seconds
            .into_iter()
            .chain(seen.counted_seconds)
            .min();
        for it in seen.connections {
            let (Ok(client), Ok(server), Some(seen)) =
                (it.client.parse(), it.server.parse(), it.seen)
            else {
                continue;
            };
            let index = if it.outcome() == Outcome::Accepted {
                names.len() - 1
            } else {
                0
            };
            let known = connections
                .entry((it.outcome(), client, server, it.protocol, it.port, index))
                .or_insert(seen);
            *known = Seen {
                count: known.count.max(seen.count),
                seconds_ago: known.seconds_ago.min(seen.seconds_ago),
            };
        }
        for lookup in seen.lookups {
            all.pods
                .entry((node.clone(), lookup.client.clone()))
                .or_default()
                .lookups
                .push(lookup);
        }
        for strain in seen.strains {
            all.pods
                .entry((node.clone(), strain.pod_uid.clone()))
                .or_default()
                .strains
                .push(strain);
        }
        all.responses.extend(
            seen.responses
                .into_iter()
                .filter(|it| it.namespace.is_empty() || is_wanted(&it.namespace)),
        );
    }
    if connections.is_empty() {
        return all;
    }
    let (directory, mut connections) = (Directory::new(view), Vec::from_iter(connections));
    connections.retain(|((_, client, server, ..), _)| {
        [client, server]
            .iter()
            .any(|it| directory.may_be_of(**it, is_wanted))
    });
    connections.sort_by_key(|(key, seen)| (seen.seconds_ago, *key));
    if connections.len() > MAX_CONNECTIONS {
        view.note(format!(
            "Only the newest {MAX_CONNECTIONS} kinds of connections were checked."
        ));
    }
    for ((outcome, client, server, protocol, port, index), seen) in
        connections.into_iter().take(MAX_CONNECTIONS)
    {
        let protocol = match protocol {
            6 => "TCP",
            17 => "UDP",
            132 => "SCTP",
            _ => continue,
        };
        let [client, server] =
            [client, server].map(|address| directory.party(address, seen.seconds_ago));
        // The client's node lets pass what the server's node drops, and remembers it for longer.
        if let (Outcome::Accepted, Identity::Pod(pod) | Identity::HiddenPod(pod)) =
            (outcome, &server.identity)
            && pod.spec.node_name != names[index]
        {
            continue;
        }
        if [&client, &server]
            .into_iter()
            .filter_map(Party::pod)
            .any(|pod| is_wanted(&pod.namespace))
        {
            all.traffic.push(Traffic {
                outcome,
                client,
                server,
                protocol,
                port: port.into(),
                seen,
            });
        }
    }
    all
}

/// Where there are too many, those with pods of the namespace.
fn chosen(view: &View, namespace: &str) -> Vec<Value> {
    let mut nodes = view.entries_unchecked(NODES, "");
    if nodes.len() > MAX_NODES {
        let (pods, kind) = (view.entries_unchecked(PODS, namespace), view.kind(PODS));
        let used = pods
            .iter()
            .filter_map(|pod| pod.field(kind.as_ref().ok()?, "spec.nodeName"));
        let used: HashSet<&str> = used.collect();
        nodes.sort_by_key(|node| !used.contains(node.name()));
        view.note(format!(
            "Only {MAX_NODES} of {} nodes were asked what they have seen.",
            nodes.len()
        ));
    }
    parsed(&nodes).take(MAX_NODES).collect()
}

/// Returns true if the node's agent is there, even if it only says that the node is not ready.
fn reports(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] != "Unknown")
}

fn ask(view: &View, request: ObserveRequest) -> Vec<(String, Observations)> {
    let asked = chosen(view, &request.namespace).into_iter().map(|node| {
        let (cluster, request) = (view.caller.cluster.clone(), request.clone());
        async move {
            let observing = async {
                let channel = agents::channel(&cluster, meta::name(&node)).await.ok()?;
                Some(
                    ObserverClient::new(channel)
                        .observe(request)
                        .await
                        .ok()?
                        .into_inner(),
                )
            };
            let seen = if reports(&node) {
                tokio::time::timeout(TIMEOUT, observing)
                    .await
                    .ok()
                    .flatten()
            } else {
                None
            };
            (meta::name(&node).to_owned(), seen)
        }
    });
    let asking = futures::future::join_all(asked);
    let replies = view
        .wait(2 * TIMEOUT, async { Ok::<_, StatusError>(asking.await) })
        .unwrap_or_default();
    let (mut all, mut unseen) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for (node, seen) in replies {
        let silent =
            || vec!["DNS queries, connections and the gateway's errors (no response)".to_owned()];
        for what in seen
            .as_ref()
            .map_or_else(silent, |seen| seen.unseen.clone())
        {
            unseen.entry(what).or_default().push(node.clone());
        }
        all.extend(seen.map(|seen| (node, seen)));
    }
    for (what, nodes) in unseen {
        let nodes = if view.may_list(NODES, "") {
            listed(nodes)
        } else {
            counted(nodes.len(), "node")
        };
        view.note(format!("Not seen on {nodes}: {what}."));
    }
    all
}
