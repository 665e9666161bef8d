//! `keelson status`: what runs, what is ready, and in which version.

use k8s_openapi::api::core::v1::Node;
use keelson_wire::etcdserverpb::StatusResponse;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::supervisor::Record;
use crate::{api, machine, output, plan, store, supervisor};

pub async fn status(layout: &Layout) -> Result<()> {
    let Some(cluster) = Cluster::load(layout)? else {
        return Err(Error::new(format!("there is no cluster below {}", layout.root().display()))
            .hint("make one with `keelson up`"));
    };
    let supervisor = if supervisor::is_running(layout) { "running" } else { "not running" };
    let mut lines = vec![
        format!("keelson {}   supervisor: {supervisor}", keelson_process::VERSION),
        String::new(),
        format!("{:<24} {:>8} {:>10} {:>9} {:>9}", "PROCESS", "PID", "MEMORY", "RESTARTS", "AGE"),
    ];
    for process in plan::processes(&cluster, layout, &machine::facts()) {
        lines.push(process_line(layout, &process.name));
    }
    let (members, mut servers) = tokio::join!(store_lines(layout, &cluster), api::nodes_by_server(layout, &cluster));
    lines.extend(members?);
    lines.extend([String::new(), format!("{:<32} STATUS", "API SERVER")]);
    lines.extend(servers.iter().map(|(door, answer)| match answer {
        Ok(_) => format!("{door:<32} answers"),
        Err(error) => format!("{door:<32} unreachable: {error}"),
    }));
    lines.push(String::new());
    lines.push(format!("{:<24} {:<10} {:<18} {:<18} VERSION", "NODE", "STATUS", "ADDRESS", "POD CIDR"));
    // Without an API server the rest is told all the same.
    let (_, nodes) = servers.swap_remove(servers.iter().position(|(_, answer)| answer.is_ok()).unwrap_or(0));
    lines.extend(nodes.iter().flatten().map(node_line));
    output::lines(lines)?;
    nodes.map(drop)
}

async fn store_lines(layout: &Layout, cluster: &Cluster) -> Result<Vec<String>> {
    if !cluster.is_server() {
        return Ok(Vec::new());
    }
    let (name, role, term, index, size) = ("STORE MEMBER", "ROLE", "RAFT TERM", "RAFT INDEX", "SIZE");
    let mut lines = vec![String::new(), format!("{name:<24} {role:<10} {term:>10} {index:>12} {size:>10}")];
    let reports = store::Access::new(layout, store::Endpoints::default())?.reports().await;
    for report in &reports {
        let name = if report.member.name.is_empty() { report.url() } else { &report.member.name };
        lines.push(match &report.status {
            Ok(status) => member_line(name, status),
            Err(error) => format!("{name:<24} unreachable: {error}"),
        });
    }
    lines.extend(store::advice(reports.iter().filter(|report| !report.member.is_learner).count()));
    Ok(lines)
}

fn process_line(layout: &Layout, name: &str) -> String {
    match Record::of_running(layout, name) {
        Some(record) => {
            let age = jiff::Timestamp::now().as_second() - record.started_at;
            let memory = resident_kib(record.pid)
                .map_or_else(|| "?".to_owned(), |kib| format!("{:.1} MiB", kib as f64 / 1024.0));
            format!("{name:<24} {:>8} {memory:>10} {:>9} {:>9}", record.pid, record.restarts, duration(age))
        }
        None => format!("{name:<24} not running"),
    }
}

fn resident_kib(pid: i32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn member_line(name: &str, status: &StatusResponse) -> String {
    let id = status.header.as_ref().map_or(0, |header| header.member_id);
    let role = if status.leader == id {
        "leader"
    } else if status.is_learner {
        "learner"
    } else {
        "follower"
    };
    let size = format!("{:.1} MiB", status.db_size as f64 / f64::from(1 << 20));
    format!("{name:<24} {role:<10} {:>10} {:>12} {size:>10}", status.raft_term, status.raft_index)
}

fn node_line(node: &Node) -> String {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let state = if api::is_ready(node) { "Ready" } else { "NotReady" };
    let addresses = node.status.as_ref().and_then(|status| status.addresses.as_deref()).unwrap_or_default();
    let address =
        addresses.iter().find(|address| address.type_ == "InternalIP").map_or("", |address| address.address.as_str());
    let cidr = node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_deref()).unwrap_or_default();
    let version = node
        .status
        .as_ref()
        .and_then(|status| status.node_info.as_ref())
        .map_or("", |info| info.kubelet_version.as_str());
    format!("{name:<24} {state:<10} {address:<18} {cidr:<18} {version}")
}

/// Seconds as kubectl shows an age: two units at most.
fn duration(seconds: i64) -> String {
    match seconds.max(0) {
        seconds if seconds < 120 => format!("{seconds}s"),
        seconds if seconds < 7200 => format!("{}m{}s", seconds / 60, seconds % 60),
        seconds if seconds < 172_800 => format!("{}h{}m", seconds / 3600, seconds % 3600 / 60),
        seconds => format!("{}d{}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}
