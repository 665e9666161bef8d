//! Stops all processes and containers of the machine, in order.

use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::containers::processes_in;
use keelson_machine::host::{containers, mounts};
use keelson_machine::plan::ProcessSpec;
use keelson_machine::processes::{GRACE, Presence, Record, end_process, supervisor};
use keelson_machine::{files, plan, processes};
use keelson_terminal::{Error, Result, output};

use crate::runtime;

/// Seconds that pods get whose data is about to be removed, and containers that no agent could end.
pub const SHORT_GRACE: u32 = 10;
/// After about this time the node counts as dead, and a failover may begin.
const LAST_UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// No agent may run.
pub async fn end_containers(layout: &Layout, cluster: &Cluster, facts: &plan::Facts, grace: u32) {
    if grace > 0 {
        let processes = plan::processes(cluster, layout, facts);
        let mut nodes = cluster.node_names();
        nodes.retain(|node| !processes_in(&cluster.cgroup_root(node)).is_empty());
        let agents = processes.iter().filter(|process| {
            nodes
                .iter()
                .any(|node| process.name == plan::agent_process(node))
        });
        futures::future::join_all(agents.map(|agent| end_pods(layout, agent, grace))).await;
    }
    for node in cluster.node_names() {
        if let Err(error) = mounts::end_sharing(&layout.node_runtime(&node)) {
            output::warn(format_args!("Warning: {error}"));
        }
        containers::end_all(layout, cluster, &node, grace.min(SHORT_GRACE)).await;
    }
}

/// The agent's binary knows of hooks, stop signals and sidecars. What it cannot end gets plain
/// signals afterwards.
async fn end_pods(layout: &Layout, agent: &plan::ProcessSpec, grace: u32) {
    // Critical pods have their turn after the others.
    let limit = Duration::from_secs(2 * u64::from(grace) + 30);
    if let Err(error) = run_once(layout, agent, format!("--end-pods={grace}"), limit).await {
        output::warn(format_args!("Pods end without their hooks: {error}"));
    }
}

/// Returns true if the standbys of the node's volumes have all of their writes. Neither its agent
/// nor a pod may run.
pub async fn update_standbys(
    layout: &Layout,
    cluster: &Cluster,
    facts: &plan::Facts,
    node: &str,
) -> bool {
    let processes = plan::processes(cluster, layout, facts);
    let Some(agent) = processes
        .iter()
        .find(|process| process.name == plan::agent_process(node))
    else {
        return false;
    };
    run_once(
        layout,
        agent,
        "--update-standbys".to_owned(),
        LAST_UPDATE_TIMEOUT,
    )
    .await
    .unwrap_or(false)
}

/// Runs an agent with a flag that makes it do one job. Returns true if that has succeeded within
/// the limit.
async fn run_once(
    layout: &Layout,
    agent: &ProcessSpec,
    flag: String,
    limit: Duration,
) -> Result<bool> {
    let mut job = agent.clone();
    job.arguments.push(flag);
    let child = processes::Child::start(layout, &job, 0, None)?;
    let outcome = tokio::time::timeout(limit, child.succeeds()).await;
    if outcome.is_err() {
        child.stop(Duration::ZERO).await;
    }
    Ok(outcome == Ok(true))
}

/// Ends the supervisor without its processes, then the node agents, so that containers can be ended
/// for good.
pub async fn stop_agents(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) {
    // A task may start a supervisor, and a supervisor a task.
    keelson_membership::fleet::end_tasks(layout);
    supervisor::end(layout).await;
    keelson_membership::fleet::end_tasks(layout);
    for process in plan::processes(cluster, layout, facts)
        .iter()
        .filter(|process| process.is("nodeagent"))
    {
        // One that stays has been killed, and starts nothing any more.
        end_in_time(layout, process).await;
    }
}

/// Stops every process that the supervisor left, in order. Returns when all have ended.
pub async fn stop(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) -> Result<()> {
    stop_processes(layout, cluster, facts).await?;
    files::remove(&layout.process_record(supervisor::NAME))
}

/// The same for a supervisor that goes on.
pub async fn stop_processes(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) -> Result<()> {
    let mut processes = plan::possible_processes(cluster, layout, facts);
    processes.sort_by_key(|process| process.stage);
    let mut left = Vec::new();
    for process in processes {
        if end_in_time(layout, &process).await {
            note_stop(layout, &process);
            files::remove(&layout.process_record(&process.name))?;
        } else {
            left.push(process.name);
        }
    }
    if left.is_empty() {
        Ok(())
    } else {
        Err(unkillable(left))
    }
}

/// Returns whether the kernel shows that the process is gone.
async fn end_in_time(layout: &Layout, process: &ProcessSpec) -> bool {
    let ended = async {
        end_process(layout, process).await;
        // A single reading could catch the process while the kernel takes it apart.
        while !matches!(Record::find(layout, &process.name), Presence::Gone) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(3 * GRACE, ended).await.is_ok()
}

/// A process that waits in the kernel outlives its kill, and keeps the volumes of its container
/// mounted.
pub async fn check_no_container_is_left(cluster: &Cluster) -> Result<()> {
    let mut left = Vec::new();
    for node in cluster.node_names() {
        let pids = containers::kill_all(&cluster.cgroup_root(&node)).await;
        left.extend(
            pids.iter()
                .map(|pid| format!("process {pid}, in a container of {node}")),
        );
    }
    if left.is_empty() {
        Ok(())
    } else {
        Err(unkillable(left))
    }
}

fn unkillable(processes: Vec<String>) -> Error {
    Error::new("all is stopped but these processes, which were killed and wait in the kernel")
        .listing(processes)
        .hint("bring back the disk or file server that they wait for, or reboot; then type the command again")
}

pub fn note_stop(layout: &Layout, process: &ProcessSpec) {
    if process.is("containerd") {
        runtime::note_stop(layout, process.owner());
    }
}
