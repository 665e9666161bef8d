//! `keelson status`: what runs, what is ready, and what is wrong.

mod backups;
pub mod damaged_store;
mod findings;
pub mod standing;
mod store_members;
mod text;

use k8s_openapi::api::core::v1::Node;
use keelson_backup::report;
use keelson_client::nodes::is_ready;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::plan::ProcessSpec;
use keelson_machine::processes::health::probe;
use keelson_machine::processes::{Record, supervisor};
use keelson_machine::store::records;
use keelson_machine::{api, host, plan};
use keelson_process::version;
use keelson_questions::findings::Finding;
use keelson_supervisor::daemon::conditions::{Condition, POD_TRAFFIC_BLOCKED, PROCESS_HUNG};
use keelson_supervisor::daemon::pod_traffic;
use keelson_supervisor::{ends, hangs, manifests};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use serde::Serialize;
use standing::Standing;

use self::store_members::{members, summaries};
use crate::installation::{integrity, logs, offline_cache};
use crate::{doctor, images, wireguard};

pub const OFFLINE_NOTE: &str = "This node is autonomous: until a server responds, it runs the pods of its offline cache. See `keelson logs nodeagent`.";

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    version: &'static str,
    commit: Option<&'static str>,
    #[serde(flatten)]
    standing: Standing,
    healthy: bool,
    /// Until [`Status::conclude`], these are only the faults of this machine that have no type of
    /// their own.
    problems: Vec<String>,
    /// What is wrong with this machine, for `keelson why`.
    findings: Vec<Finding>,
    /// The problems that `keelson why` finds without this machine: in the Nodes' conditions, in the
    /// store or elsewhere.
    #[serde(skip)]
    of_cluster: Vec<String>,
    /// What is not wrong now, and worth knowing.
    notes: Vec<String>,
    supervisor_running: bool,
    supervisor_restarted_actors: Vec<Actor>,
    processes: Vec<Process>,
    store_members: Vec<Member>,
    api_servers: Vec<ApiServer>,
    nodes: Vec<NodeSummary>,
    #[serde(skip_serializing_if = "wireguard::Reports::is_empty")]
    wireguard: wireguard::Reports,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Process {
    name: String,
    ready: bool,
    /// None if it is not running.
    pid: Option<i32>,
    memory_bytes: Option<u64>,
    restarts: u32,
    age_seconds: i64,
    log: String,
    restarted_actors: Vec<Actor>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Actor {
    name: String,
    restarts: u64,
    last_cause: String,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    name: String,
    role: &'static str,
    witness: bool,
    raft_term: u64,
    raft_index: u64,
    size_bytes: i64,
    error: Option<String>,
}

#[derive(Serialize)]
struct ApiServer {
    url: String,
    error: Option<String>,
}

#[derive(Serialize)]
struct NodeSummary {
    name: String,
    ready: bool,
    address: String,
    #[serde(rename = "podCIDR")]
    pod_cidr: String,
    version: String,
}

pub async fn status(layout: &Layout, format: Format) -> Result<()> {
    integrity::refuse_store_without_settings(layout)?;
    let cluster = Cluster::demand(layout)?;
    let supervisor_running = supervisor::is_running(layout);
    let mut status = Status {
        version: version::number!(),
        commit: version::commit(),
        supervisor_running,
        ..Status::default()
    };
    status.standing = Standing::of(layout, &cluster)?;
    status.problems.append(&mut status.standing.problems);
    if let Err(error) = standing::refuse_stopped(layout, &cluster) {
        status.conclude();
        let shown = if format == Format::Json {
            output::json(&status)
        } else {
            Ok(())
        };
        return shown.and(Err(error));
    }
    if supervisor_running {
        status.supervisor_restarted_actors = restarted_actors(layout, supervisor::NAME);
    } else {
        status
            .problems
            .push("the supervisor is not running; start the cluster with `keelson up`".to_owned());
    }
    status.of_cluster.extend(hangs::notes::hanging(layout));
    status.notes.extend(hangs::notes::replaced(layout));
    status.notes.extend(ends::recent(layout));
    status
        .problems
        .extend(doctor::disks::without_inodes(layout, &cluster.node_names()));
    status
        .problems
        .extend(damaged_store::problems(layout, &cluster).await);
    status.notes.extend(records::notes(layout, &cluster));
    let specs = plan::processes(&cluster, layout, &host::facts());
    let probes = futures::future::join_all(specs.iter().map(|spec| probe(layout, spec)));
    let (probes, members, servers, is_silent, differences) = tokio::join!(
        probes,
        members(layout, &cluster),
        api::nodes_by_server(layout, &cluster),
        hangs::is_supervisor_silent(layout),
        keelson_fleet::overview::notes(layout, &cluster)
    );
    status.notes.extend(differences);
    if is_silent {
        status
            .problems
            .push("the supervisor does not respond; `keelson up` replaces it".to_owned());
    }
    for (spec, probe) in specs.iter().zip(probes) {
        status.add_process(layout, spec, probe.err());
    }
    let reports = members?;
    if cluster.is_server() {
        status
            .problems
            .extend(damaged_store::lost_quorum(layout, &cluster, &reports));
    }
    status.store_members = summaries(reports, &cluster);
    for Member { name, error, .. } in &status.store_members {
        status.of_cluster.extend(
            error
                .iter()
                .map(|error| format!("store member {name}: {error}")),
        );
    }
    let nodes = servers.iter().find_map(|(_, nodes)| nodes.as_ref().ok());
    if nodes.is_none() && supervisor_running && cluster.is_autonomous() {
        status.notes.push(OFFLINE_NOTE.to_owned());
    }
    status.nodes = nodes.into_iter().flatten().map(summary).collect();
    status.problems.extend(images::problems(layout, &cluster));
    status
        .of_cluster
        .extend(images::damage_of_nodes(nodes.into_iter().flatten()));
    status
        .notes
        .extend(nodes.into_iter().flatten().filter_map(disk_pressure));
    status
        .notes
        .extend(crate::volume::status::notes(layout, nodes).await);
    if nodes.is_some() {
        let backups = backups::of_claims(layout).await;
        status.notes.extend(backups.notes);
        status.of_cluster.extend(backups.problems);
    }
    status
        .problems
        .extend(integrity::problems(layout, &cluster));
    status
        .problems
        .extend(offline_cache::problems(layout, &cluster));
    if supervisor_running {
        status.of_cluster.extend(pod_traffic::problems(&cluster));
    }
    status.of_cluster.extend(
        nodes
            .into_iter()
            .flatten()
            .flat_map(|node| problems_elsewhere(&cluster, node)),
    );
    status.findings.extend(
        nodes
            .into_iter()
            .flat_map(|nodes| findings::of_defaults(layout, &cluster, nodes)),
    );
    status.wireguard = wireguard::reports(layout, &cluster);
    for node in nodes.into_iter().flatten() {
        status
            .findings
            .extend(findings::of_tunnels(&cluster, &status.wireguard, node));
        status
            .of_cluster
            .extend(wireguard::problems(&cluster, node));
    }
    for (url, nodes) in servers {
        let error = nodes.err().map(|error| error.to_string());
        status.of_cluster.extend(
            error
                .iter()
                .map(|error| format!("API server {url}: {error}")),
        );
        status.api_servers.push(ApiServer { url, error });
    }
    for NodeSummary { name, .. } in status.nodes.iter().filter(|node| !node.ready) {
        status.of_cluster.push(format!(
            "node {name} is NotReady; see `kubectl describe node {name}`"
        ));
    }
    status.problems.extend(manifests::errors(layout));
    status
        .of_cluster
        .extend(report::problems(layout, &cluster).await);
    status.conclude();
    if format == Format::Json {
        status
            .findings
            .extend(doctor::findings::of_machine(&cluster));
    }
    match format {
        Format::Json => output::json(&status)?,
        Format::Text => output::lines(status.lines())?,
    }
    let hint = match status.processes.iter().all(|process| process.ready) {
        true => "what the lines above say; `keelson why` may know more",
        false => "read the log of what is not ready: keelson logs COMPONENT",
    };
    match status.problems.len() {
        0 => Ok(()),
        count => Err(Error::new(format!("{count} problem(s)"))
            .listing(status.problems)
            .hint(hint)),
    }
}

fn problems_elsewhere(cluster: &Cluster, node: &Node) -> Vec<String> {
    let name = node
        .metadata
        .name
        .as_ref()
        .filter(|name| !cluster.node_names().contains(name));
    let describe = |condition: &Condition| {
        Some(format!(
            "on the machine of node {}, {}",
            name?,
            condition.message(node)?
        ))
    };
    [POD_TRAFFIC_BLOCKED, PROCESS_HUNG]
        .iter()
        .filter_map(describe)
        .collect()
}

fn disk_pressure(node: &Node) -> Option<String> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    let pressure = conditions
        .find(|condition| condition.type_ == "DiskPressure" && condition.status == "True")?;
    let lacks_inodes = pressure
        .message
        .as_ref()
        .is_some_and(|message| message.ends_with(keelson_client::nodes::TOO_FEW_INODES));
    let resource = if lacks_inodes { "inodes" } else { "disk space" };
    Some(format!(
        "Node {} is short of {resource}, and takes no new pods.",
        node.metadata.name.as_ref()?
    ))
}

fn restarted_actors(layout: &Layout, process: &str) -> Vec<Actor> {
    let actors = keelson_process::supervision::read_actors(&layout.actors(process)).into_iter();
    let restarted = actors.filter(|(_, actor)| actor.restarts > 0);
    restarted
        .map(|(name, actor)| Actor {
            name,
            restarts: actor.restarts,
            last_cause: actor.last_cause,
        })
        .collect()
}

impl Status {
    /// Makes every fault of the machine a finding, and every finding a problem, so that
    /// `keelson why` knows all that is printed here.
    fn conclude(&mut self) {
        let untyped = Vec::from_iter(
            self.problems
                .iter()
                .map(|problem| findings::of_machine(problem)),
        );
        self.problems
            .extend(self.findings.iter().map(Finding::to_string));
        self.problems.append(&mut self.of_cluster);
        self.findings.extend(untyped);
        self.healthy = self.problems.is_empty();
    }

    fn add_process(&mut self, layout: &Layout, spec: &ProcessSpec, fault: Option<String>) {
        let (name, log) = (&spec.name, layout.log(&spec.name));
        let mut process = Process {
            name: name.clone(),
            ready: fault.is_none(),
            log: log.display().to_string(),
            ..Process::default()
        };
        if let Some(record) = Record::of_running(layout, name) {
            (process.pid, process.memory_bytes, process.restarts) = (
                Some(record.pid),
                resident_bytes(record.pid),
                record.restarts,
            );
            process.age_seconds = jiff::Timestamp::now().as_second() - record.started_at;
            process.restarted_actors = restarted_actors(layout, name);
        }
        // Without a supervisor, that is the one thing to say.
        if let Some(fault) = fault.filter(|_| self.supervisor_running) {
            let said = if process.pid.is_none() {
                logs::last_error(&log)
            } else {
                String::new()
            };
            let said = said
                .lines()
                .next()
                .map(|line| format!(" ({line})"))
                .unwrap_or_default();
            let (component, fault) = (
                name.split('-').next().unwrap_or(name).to_owned(),
                format!("{fault}{said}; see {}", process.log),
            );
            self.findings.push(Finding::ProcessDown {
                component,
                process: name.clone(),
                fault,
            });
        }
        self.processes.push(process);
    }
}

fn resident_bytes(pid: i32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace()
        .nth(1)?
        .parse()
        .ok()
        .map(|kib: u64| kib << 10)
}

fn summary(node: &Node) -> NodeSummary {
    let info = node
        .status
        .as_ref()
        .and_then(|status| status.node_info.as_ref());
    NodeSummary {
        name: node.metadata.name.clone().unwrap_or_default(),
        ready: is_ready(node),
        address: api::address(node)
            .map(|address| address.to_string())
            .unwrap_or_default(),
        pod_cidr: node
            .spec
            .as_ref()
            .and_then(|spec| spec.pod_cidr.clone())
            .unwrap_or_default(),
        version: info
            .map(|info| info.kubelet_version.clone())
            .unwrap_or_default(),
    }
}
