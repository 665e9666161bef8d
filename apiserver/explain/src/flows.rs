//! `GET /keelson/v1/flows`: who has talked to whom in the last hour, by workload, and what
//! NetworkPolicies have dropped.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_cluster::turns::Turns;
use keelson_grpc::observation::connection::Outcome;
use keelson_objects::status::StatusError;
use serde::{Deserialize as _, Serialize};
use tokio::runtime::Handle;

use crate::Explain;
use crate::model::{Pod, Texts, Workload, given_labels};
use crate::objects::{Ref, duration};
use crate::policies::{self, Fate, GATEWAY};
use crate::view::nodes::{self, Traffic};
use crate::view::parties::{Identity, Party};
use crate::view::{self, View};

const MAX_FLOWS: usize = 2000;
const HOUR: i64 = 3600;
/// Ages are whole seconds of different clocks.
const AGE_TOLERANCE: i64 = 2;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// All nodes have counted for this long, up to the hour that they remember.
    counted_seconds: i64,
    /// A pod is older than the counts, as after a reboot or a reload of the machine's firewall.
    has_gap: bool,
    flows: Vec<Flow>,
    notes: Vec<String>,
    /// For who makes policies of the flows.
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Flow {
    #[serde(flatten)]
    key: Key,
    /// The number of connections, or of packets if the traffic is dropped.
    connections: u64,
    seconds_ago: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    policies: Option<BTreeSet<String>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Key {
    from: End,
    to: End,
    protocol: &'static str,
    port: i64,
    dropped: bool,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct End {
    #[serde(flatten)]
    object: Ref,
    /// The labels by which a NetworkPolicy would select this end's pods.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: Texts,
    /// The IP address, if this end is not a pod.
    #[serde(skip_serializing_if = "String::is_empty")]
    address: String,
}

pub async fn flows(
    caller: Caller,
    explain: &Explain,
    runtime: &Handle,
    parameters: Parameters,
) -> Result<Report, StatusError> {
    static TURNS: Turns = Turns::new(2);
    let turn = TURNS.take(&caller.user).await;
    view::run(
        turn,
        (caller, explain.advisers.clone(), runtime.clone()),
        move |view| {
            let namespace = parameters.get("namespace");
            if !namespace.is_empty() {
                view.require(RequestInfo::list("", "pods", namespace))?;
                view.require(RequestInfo {
                    subresource: "log",
                    ..RequestInfo::get("", "pods", namespace, "")
                })?;
            } else if !view.may_observe("") {
                view.note(
                    "Only namespaces in which you may list pods and read their logs are shown.",
                );
            }
            let seen = nodes::observe(view, namespace, true);
            let counted_seconds = seen.counted_seconds.map_or(HOUR, i64::from).min(HOUR);
            let mut warnings = young(view, namespace, &seen.traffic, counted_seconds);
            if counted_seconds < HOUR {
                let time = duration(counted_seconds);
                warnings.push(format!(
                    "A node has counted connections for only {time}: earlier ones are not known."
                ));
            }
            let pods = seen
                .traffic
                .iter()
                .flat_map(|it| [&it.client, &it.server])
                .filter_map(Party::pod);
            let oldest = pods.map(|pod| view.age(pod.created)).max().unwrap_or(0);
            let has_gap = counted_seconds < HOUR && oldest > counted_seconds + AGE_TOLERANCE;
            let flows = by_workload(view, &seen.traffic);
            Ok(Report {
                counted_seconds,
                has_gap,
                flows,
                warnings,
                notes: view.notes(),
            })
        },
    )
    .await
}

/// The connections of a pod go with it, so those of a workload are known only as far back as its
/// oldest pod.
fn young(view: &View, namespace: &str, all: &[Traffic], counted_seconds: i64) -> Vec<String> {
    let pods = all
        .iter()
        .flat_map(|it| [&it.client, &it.server])
        .filter_map(Party::pod);
    let pods: HashMap<&str, &Pod> = pods
        .filter(|pod| pod.namespace == namespace)
        .map(|pod| (&*pod.uid, pod))
        .collect();
    let mut oldest = BTreeMap::<Ref, i64>::new();
    for pod in pods.into_values() {
        let age = oldest.entry(view.workload_of(pod)).or_default();
        *age = view.age(pod.created).max(*age);
    }
    let warning = |(workload, age)| {
        let time = duration(age);
        format!(
            "{workload} was observed for only {time}: the connections of its earlier pods are not known."
        )
    };
    oldest
        .into_iter()
        .filter(|(_, age)| *age < counted_seconds)
        .map(warning)
        .collect()
}

fn by_workload(view: &View, all: &[Traffic]) -> Vec<Flow> {
    let key = |it: &Traffic, outcome| {
        (
            it.client.address,
            it.server.address,
            it.protocol,
            it.port,
            outcome,
        )
    };
    let seen: HashMap<_, _> = all
        .iter()
        .map(|it| (key(it, it.outcome), it.seen))
        .collect();
    let counts = |it: &&Traffic| {
        let also = |outcome| seen.get(&key(it, outcome));
        match it.outcome {
            Outcome::Accepted => {
                also(Outcome::Open).is_some()
                    || also(Outcome::Refused).is_none_or(|other| other.count < it.seen.count)
            }
            // Conntrack cannot tell probes from the gateway.
            Outcome::Open => {
                also(Outcome::Accepted).is_none()
                    && !matches!(it.client.identity, Identity::Gateway)
            }
            outcome => outcome == Outcome::Dropped,
        }
    };
    let (mut flows, mut workloads) = (BTreeMap::<Key, Flow>::new(), HashMap::new());
    for traffic in all.iter().filter(counts) {
        let [Some(from), Some(to)] =
            [&traffic.client, &traffic.server].map(|it| end(view, it, &mut workloads))
        else {
            continue;
        };
        let (dropped, seconds_ago) = (
            traffic.outcome == Outcome::Dropped,
            traffic.seen.seconds_ago,
        );
        let key = Key {
            from,
            to,
            protocol: traffic.protocol,
            port: traffic.port,
            dropped,
        };
        if flows.len() == MAX_FLOWS && !flows.contains_key(&key) {
            view.note(format!("Only the newest {MAX_FLOWS} flows are shown."));
            continue;
        }
        let policies = || match policies::fate(view, traffic) {
            Fate::Dropped(_, policies) => policies.into_iter().map(|policy| policy.name).collect(),
            Fate::Passes | Fate::Unknown => BTreeSet::new(),
        };
        let new = || Flow {
            key: key.clone(),
            connections: 0,
            seconds_ago,
            policies: dropped.then(policies),
        };
        flows.entry(key.clone()).or_insert_with(new).connections += traffic.seen.count;
    }
    flows.into_values().collect()
}

/// None for a pod that is gone. `workloads` remembers by UID.
fn end(view: &View, party: &Party, workloads: &mut HashMap<String, End>) -> Option<End> {
    let address = party.address.to_string();
    let component = |name: &str| End {
        object: Ref::new("Component", "kube-system", name),
        labels: [("k8s-app".to_owned(), name.to_owned())].into(),
        ..End::default()
    };
    Some(match &party.identity {
        Identity::Pod(pod) => workloads
            .entry(pod.uid.clone())
            .or_insert_with(|| workload(view, pod))
            .clone(),
        Identity::Gateway => component(GATEWAY),
        Identity::NameServer => component("kube-dns"),
        Identity::Node(name) => End {
            object: Ref::new("Node", "", name),
            address,
            ..End::default()
        },
        Identity::Gone => return None,
        Identity::HiddenPod(_) => End {
            object: Ref::new("PodAddress", "", &address),
            address,
            ..End::default()
        },
        _ => End {
            object: Ref::new("Address", "", &address),
            address,
            ..End::default()
        },
    })
}

/// A selector stays when the version changes. A Job's has only labels that its controller made up.
fn workload(view: &View, pod: &Pod) -> End {
    let owner: Workload = view
        .controller(pod)
        .and_then(|owner| owner.read())
        .unwrap_or_default();
    let selected = given_labels(
        &Texts::deserialize(&owner.spec.selector.0["matchLabels"]).unwrap_or_default(),
    );
    let labels = if selected.is_empty() {
        given_labels(&pod.labels)
    } else {
        selected
    };
    End {
        object: view.workload_of(pod),
        labels,
        ..End::default()
    }
}
