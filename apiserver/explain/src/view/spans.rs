//! Gathers the spans of a trace from the machines that keep them: this one, the other servers, and
//! nodes.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::Entry;
use apiserver_cluster::caller::{Caller, PREFIX, Parameters};
use apiserver_cluster::reach;
use apiserver_cluster::reach::own;
use apiserver_registry::Registry;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use keelson_objects::meta;
use keelson_objects::status::{GroupResource, StatusError};
use keelson_process::BoxError;
use keelson_process::telemetry::{SpanRecord, read_spans};
use tokio::sync::Semaphore;

use crate::Explain;
use crate::objects::{Resource, SERVER_LABEL, is_ready, mentions};

pub const MAX_SPANS: usize = 10_000;
/// All are asked at once.
const MAX_NODES: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BYTES_PER_SERVER: usize = 16 << 20;
const MAX_BYTES_PER_NODE: usize = 2 << 20;

/// The attributes by which components name a span's object as `<namespace>/<name>`, with its group
/// and resource.
const SUBJECTS: [(&str, &str, &str); 6] = [
    ("pod", "", "pods"),
    ("deployment", "apps", "deployments"),
    ("replicaset", "apps", "replicasets"),
    ("statefulset", "apps", "statefulsets"),
    ("daemonset", "apps", "daemonsets"),
    ("job", "batch", "jobs"),
];

/// The caller's view for `trace`, which must not block. Outside its methods, it holds only spans
/// that the caller may see.
pub struct Collector<'a> {
    caller: &'a Caller,
    pub spans: Vec<SpanRecord>,
    /// Whose spans are missing, and why.
    pub notes: Vec<String>,
}

impl<'a> Collector<'a> {
    pub fn new(caller: &'a Caller) -> Collector<'a> {
        Collector {
            caller,
            spans: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub fn registry(&self) -> &Registry {
        self.caller.cluster.registry()
    }

    /// Returns the objects of a namespace that `is_chosen` selects and that the caller may read,
    /// sorted by name.
    pub async fn chosen(
        &self,
        (group, resource): Resource<'_>,
        namespace: &str,
        is_chosen: impl Fn(&Entry) -> bool,
    ) -> Vec<Arc<Entry>> {
        let Some(all) = self.caller.cluster.snapshot(group, resource) else {
            return Vec::new();
        };
        let mut readable = Vec::new();
        for entry in all.in_namespace(namespace) {
            if is_chosen(entry)
                && self
                    .caller
                    .may_read(group, resource, entry.namespace(), entry.name())
                    .await
            {
                readable.push(entry.clone());
            }
        }
        readable
    }

    fn add(&mut self, machine: &str, outcome: Result<Vec<SpanRecord>, String>) {
        match outcome {
            Ok(spans) => self.spans.extend(spans),
            Err(why) => self
                .notes
                .push(format!("The spans of {machine} are missing: {why}.")),
        }
    }

    /// A server's address, which an error may repeat, is for those who may see the control plane.
    pub async fn ask_servers(&mut self, explain: &Explain, trace: &str) -> Result<(), StatusError> {
        let (cluster, path) = (
            &self.caller.cluster,
            &format!("{PREFIX}trace/spans?trace={trace}"),
        );
        let this = SocketAddr::new(
            cluster.settings().advertise_address,
            cluster.settings().secure_port,
        );
        let others: Vec<SocketAddr> = reach::servers::published(cluster)
            .into_iter()
            .filter(|it| *it != this)
            .collect();
        let asked = others.iter().map(|it| {
            receive(
                own::get_from_server(cluster, *it, path),
                MAX_BYTES_PER_SERVER,
            )
        });
        let (local, remote) = tokio::join!(
            of_this_machine(explain, trace),
            futures::future::join_all(asked)
        );
        self.spans.extend(local?);
        let may_know = self
            .caller
            .may(RequestInfo::list("", "componentstatuses", ""))
            .await;
        for (server, outcome) in others.iter().zip(remote) {
            match may_know {
                true => self.add(&format!("server {server}"), outcome),
                false => self.add(
                    "a server",
                    outcome.map_err(|_| "it does not respond".to_owned()),
                ),
            }
        }
        // One that has been away for some seconds is not published any more.
        let nodes = cluster.snapshot("", "nodes");
        let marked = nodes
            .iter()
            .flat_map(|nodes| nodes.in_namespace(""))
            .filter(|it| mentions(it, SERVER_LABEL));
        for node in marked.filter_map(|entry| entry.value().ok()) {
            let address =
                reach::agents::agent_address(&node).and_then(|(host, _)| host.parse().ok());
            let was_asked = others
                .iter()
                .chain([&this])
                .any(|server| Some(server.ip()) == address);
            if meta::label(&node, SERVER_LABEL).is_some() && !was_asked && !is_ready(&node) {
                let machine = if may_know {
                    format!("server {}", meta::name(&node))
                } else {
                    "a server".to_owned()
                };
                self.add(&machine, Err("it is away".to_owned()));
            }
        }
        self.spans = visible(self.caller, std::mem::take(&mut self.spans)).await;
        Ok(())
    }

    /// The caller knows these names from pods. A node is believed only in what it says of pods.
    pub async fn ask_nodes(&mut self, trace: &str, nodes: &[String]) {
        let (cluster, path) = (&self.caller.cluster, &format!("/traces/{trace}"));
        let ask = async |name: &str| {
            let node = cluster
                .cached("", "nodes", "", name)
                .and_then(|node| node.value().ok());
            let node = node.ok_or("it is no longer in the cluster")?;
            own::get_from_agent(
                cluster,
                name,
                reach::agents::agent_address(&node).ok_or("it has no address")?,
                path,
            )
            .await
        };
        let asked = nodes
            .iter()
            .take(MAX_NODES)
            .map(|name| receive(ask(name), MAX_BYTES_PER_NODE));
        let outcomes = futures::future::join_all(asked).await;
        let may_know = self.caller.may(RequestInfo::list("", "nodes", "")).await;
        for (name, outcome) in nodes.iter().zip(outcomes) {
            let mut outcome = outcome.map_err(|why| {
                if may_know {
                    why
                } else {
                    "it does not respond".to_owned()
                }
            });
            if let Ok(spans) = &mut outcome {
                spans.retain(|span| {
                    span.attributes.contains_key("pod") && !span.attributes.contains_key("resource")
                });
            }
            self.add(&format!("node {name}"), outcome);
        }
        self.spans = visible(self.caller, std::mem::take(&mut self.spans)).await;
        if nodes.len() > MAX_NODES {
            self.notes.push(format!(
                "Only {MAX_NODES} of {} nodes were asked for their spans.",
                nodes.len()
            ));
        }
    }
}

/// Group, resource, namespace and name.
fn subject<'a>(caller: &'a Caller, span: &'a SpanRecord) -> Option<[&'a str; 4]> {
    let attribute = |name: &str| span.attributes.get(name).map(String::as_str);
    if let Some(resource) = attribute("resource") {
        let kind = caller
            .cluster
            .registry()
            .kinds()
            .iter()
            .find(|kind| kind.traced && kind.resource == resource)?;
        return Some([
            &kind.group,
            resource,
            attribute("namespace")?,
            attribute("name")?,
        ]);
    }
    SUBJECTS.iter().find_map(|(key, group, resource)| {
        let (namespace, name) = attribute(key)?.split_once('/')?;
        Some([*group, *resource, namespace, name])
    })
}

/// Each span once, by their start. A transaction or a commit of the store names no object, and is
/// shown if its parent is.
async fn visible(caller: &Caller, mut spans: Vec<SpanRecord>) -> Vec<SpanRecord> {
    let mut seen = HashSet::new();
    spans.retain(|span| seen.insert(span.span.clone()));
    spans.sort_by_key(|span| (span.start, span.end));
    let (mut decided, mut shown) = (HashMap::new(), HashSet::new());
    for span in &spans {
        let Some(key @ [group, resource, namespace, name]) = subject(caller, span) else {
            continue;
        };
        let is_readable = match decided.get(&key) {
            Some(is_readable) => *is_readable,
            None => caller.may_read(group, resource, namespace, name).await,
        };
        decided.insert(key, is_readable);
        if is_readable {
            shown.insert(span.span.clone());
        }
    }
    for step in ["store transaction", "raft commit"] {
        for span in spans.iter().filter(|span| span.name == step) {
            if span
                .parent
                .as_ref()
                .is_some_and(|parent| shown.contains(parent))
            {
                shown.insert(span.span.clone());
            }
        }
    }
    spans.retain(|span| shown.contains(&span.span));
    spans
}

async fn receive(
    response: impl Future<Output = Result<Incoming, BoxError>>,
    most_bytes: usize,
) -> Result<Vec<SpanRecord>, String> {
    let receiving = async {
        let body = Limited::new(response.await?, most_bytes)
            .collect()
            .await?
            .to_bytes();
        Ok::<_, BoxError>(serde_json::from_slice(&body)?)
    };
    let received = tokio::time::timeout(TIMEOUT, receiving)
        .await
        .map_err(|_| "it does not respond")?;
    received.map_err(|error| apiserver_outbound::in_words(error.as_ref()))
}

/// `GET trace/spans`, by which API servers ask each other. One span more than is shown tells that
/// there are more.
pub async fn for_server(
    caller: &Caller,
    explain: &Explain,
    parameters: &Parameters,
) -> Result<Vec<SpanRecord>, StatusError> {
    if !own::is_server(&caller.user) {
        return Err(StatusError::forbidden(
            &GroupResource::new("", "spans"),
            "",
            "they are for API servers",
        ));
    }
    let mut spans = of_this_machine(explain, parameters.get("trace")).await?;
    spans.truncate(MAX_SPANS + 1);
    Ok(spans)
}

/// The files hold up to 16 MiB for each process, so one request at a time reads them.
async fn of_this_machine(explain: &Explain, trace: &str) -> Result<Vec<SpanRecord>, StatusError> {
    static READERS: Semaphore = Semaphore::const_new(1);
    let (Some(directory), trace) = (explain.traces.clone(), trace.to_owned()) else {
        return Ok(Vec::new());
    };
    let permit = READERS.acquire().await.map_err(StatusError::internal)?;
    let reading =
        keelson_process::spawn_blocking(move || (read_spans(&directory, &trace), permit).0);
    reading
        .await
        .map_err(StatusError::internal)?
        .map_err(StatusError::internal)
}
