//! What `keelson up` waits for.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_client::Client;
use keelson_client::nodes::{is_ready, ready_condition};
use keelson_machine::api::nodes;
use keelson_machine::cluster::{Cluster, Layout, Mark, Part};
use keelson_machine::processes::{Record, supervisor};
use keelson_machine::{host, plan};
use keelson_membership::certs::revocation_files::RevocationFile;
use keelson_membership::incarnation;
use keelson_membership::incarnation::superseded;
use keelson_objects::cloud::UNINITIALIZED_TAINT;
use keelson_terminal::{Error, Result, say};
use tokio::time::{sleep, timeout};

use crate::installation::deadline::Deadline;

const SERVED_LIMIT: Duration = Duration::from_secs(60);
const READY_LIMIT: Duration = Duration::from_secs(120);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Does the work of a start, unless the server is superseded or turns out to be meanwhile.
pub async fn unless_superseded(
    layout: &Layout,
    cluster: &Cluster,
    start: impl Future<Output = Result<()>>,
) -> Result<()> {
    incarnation::check(layout, cluster)?;
    let noticed = async {
        while !incarnation::successor(layout, cluster).is_ok_and(|successor| successor.is_some()) {
            sleep(POLL).await;
        }
    };
    tokio::select! {
        biased;
        () = noticed => {}
        outcome = start => return outcome,
    }
    if !supervisor::is_running(layout) {
        supervisor::start(layout)?;
    }
    let runs = |name: &str| Record::of_running(layout, name).is_some();
    let processes = plan::processes(cluster, layout, &host::facts());
    let stopped = async {
        while !runs(supervisor::NAME)
            || processes
                .iter()
                .any(|it| !it.is("containerd") && runs(&it.name))
        {
            sleep(POLL).await;
        }
    };
    let _ = timeout(STOP_TIMEOUT, stopped).await;
    superseded::refuse(layout, cluster)
}

/// Waits until the store has the revocations that have survived a restore or a recovery. No API
/// server starts here before that.
pub async fn wait_for_revocations(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let delivered = async {
        while !cluster.is_trial && RevocationFile::Pending.exists(layout) {
            sleep(POLL).await;
        }
    };
    Deadline::after(layout, SERVED_LIMIT).limit(delivered).await.ok_or_else(|| {
        Error::new("the store still lacks the revocations that this machine has kept")
            .hint("`keelson logs supervisor` says why. If the list is damaged, delete the key /keelson/revoked-certificates with etcdctl")
    })
}

/// Waits until the API server responds.
pub async fn wait_until_served(layout: &Layout, client: &Client) -> Result<()> {
    let mut last = String::from("no response");
    let served = async {
        loop {
            // A worker that was away at its removal learns of it now.
            Mark::Removed.refuse(layout)?;
            match timeout(Duration::from_secs(2), nodes(client)).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) => last = error.to_string(),
                Err(_) => last = "no response".to_owned(),
            }
            sleep(POLL).await;
        }
    };
    let deadline = Deadline::after(layout, SERVED_LIMIT);
    let served = deadline.limit(served).await;
    served.ok_or_else(|| {
        late(
            layout,
            "the API server does not respond",
            deadline.seconds_waited(),
            &last,
        )
    })?
}

/// Waits until all nodes of this machine are Ready, by the word of the agents that run now: what an
/// earlier agent reported stays in the API while none runs. A CNI plugin of others is not waited
/// for: it is installed through the API afterwards.
pub async fn wait_until_ready(layout: &Layout, cluster: &Cluster, client: &Client) -> Result<()> {
    let is_up = |node: &Node| {
        is_ready(node) || !cluster.networking.has(Part::Cni) && lacks_only_a_network(node)
    };
    let has_reported = |node: &Node, name: &str| {
        Record::of_running(layout, &plan::agent_process(name))
            .is_some_and(|agent| reported_since(node, &agent))
    };
    let mut waiting = cluster.node_names();
    let ready = async {
        loop {
            if let Ok(mut nodes) = nodes(client).await {
                nodes.retain(|node| is_up(node));
                waiting = cluster.node_names();
                waiting.retain(|name| {
                    !nodes.iter().any(|node| {
                        node.metadata.name.as_ref() == Some(name) && has_reported(node, name)
                    })
                });
                if waiting.is_empty() {
                    return;
                }
            }
            sleep(POLL).await;
        }
    };
    let ready = timeout(READY_LIMIT, ready).await;
    ready.map_err(|_| {
        late(
            layout,
            "not Ready",
            READY_LIMIT.as_secs(),
            &waiting.join(", "),
        )
    })
}

/// A cloud's controller manager is not waited for, because it may be installed through the API
/// afterwards.
pub async fn mention_uninitialized(cluster: &Cluster, client: &Client) {
    let Some(name) = cluster.node_names().into_iter().next() else {
        return;
    };
    let Ok(Ok(node)) = timeout(Duration::from_secs(2), client.all::<Node>().get(&name)).await
    else {
        return;
    };
    if node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten())
        .any(|taint| taint.key == UNINITIALIZED_TAINT)
    {
        say!("\nThe node {name} gets pods once the cloud's controller manager has initialized it.");
    }
}

fn late(layout: &Layout, what: &str, seconds: u64, details: &str) -> Error {
    Error::new(format!("{what} after {seconds} s: {details}"))
        .hint(format!("check {}", layout.logs().display()))
}

fn lacks_only_a_network(node: &Node) -> bool {
    let message = ready_condition(node).and_then(|condition| condition.message.as_deref());
    message.is_some_and(|message| message.starts_with(keelson_client::nodes::NETWORK_NOT_READY))
}

/// Whether this agent, rather than one before it, was the last to report. Both times are of this
/// machine's clock, in whole seconds.
fn reported_since(node: &Node, agent: &Record) -> bool {
    let heartbeat =
        ready_condition(node).and_then(|condition| condition.last_heartbeat_time.as_ref());
    heartbeat.is_some_and(|heartbeat| heartbeat.0.as_second() >= agent.started_at)
}
