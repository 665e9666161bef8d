//! Asks agents and supervisors for their [findings](keelson_questions::findings), and the store
//! when the shared settings changed.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::reach::own;
use apiserver_history::{History, past};
use futures::future::join_all;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_questions::findings::{AGENT_PATH, Finding};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::{View, parsed};
use crate::model::Time;
use crate::objects::{NODES, is_ready, mentions};

/// All are asked at once.
const MAX_NODES: usize = 64;
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_AGENT_BYTES: usize = 256 << 10;
/// `keelson status` waits some seconds for peers that are down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_FINDINGS_OF_MACHINE: usize = 20;
/// The supervisor listens beside the socket that it gives this process for its liveness.
const SOCKET: &str = "supervisor.query";
const MAX_RESPONSE_BYTES: u64 = 64 << 20;
/// Each version of the shared settings has a key in this range. '0' is the character after '/'.
const SETTINGS: [&str; 2] = ["/keelson/settings/", "/keelson/settings0"];
const MAX_SETTINGS: i64 = 8;
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// The findings of those that have responded, by node.
pub type Findings = HashMap<String, Vec<Finding>>;

/// Asks the ready nodes, and first those with a condition that a finding explains.
pub fn of_agents(view: &View) -> Findings {
    let mut nodes = view.entries_if_allowed(NODES, "");
    // A Node that no agent has registered names no container runtime.
    nodes.retain(|node| mentions(node, "containerd://"));
    nodes.sort_by_cached_key(|node| {
        ![
            "KubeletHasInsufficient",
            "KubeletHasDiskPressure",
            r#""reason":"PodsStalled""#,
        ]
        .iter()
        .any(|reason| mentions(node, reason))
    });
    let asked = parsed(&nodes).filter(is_ready).take(MAX_NODES).map(|node| {
        let cluster = view.caller.cluster.clone();
        let asking = async move {
            let findings = own::read_from_agent(&cluster, &node, AGENT_PATH, MAX_AGENT_BYTES)
                .await
                .ok()?;
            Some((meta::name(&node).to_owned(), findings))
        };
        async { timeout(AGENT_TIMEOUT, asking).await }
    });
    let asking = join_all(asked);
    let replies = view
        .wait(2 * AGENT_TIMEOUT, async { Ok(asking.await) })
        .unwrap_or_default();
    replies.into_iter().flatten().flatten().collect()
}

/// What `keelson status -o json` prints.
#[derive(Deserialize)]
struct Status {
    findings: Vec<Finding>,
}

/// Has `keelson status` run on the machines of these nodes. It takes the same right as
/// `keelson status --machine`.
pub fn of_supervisors(view: &View, nodes: &[&str]) -> Findings {
    if view
        .require(RequestInfo {
            verb: "*",
            group: "*",
            resource: "*",
            ..RequestInfo::default()
        })
        .is_err()
    {
        return Findings::new();
    }
    let asking = join_all(
        nodes
            .iter()
            .map(|node| (*node).to_owned())
            .map(|node| async move {
                let query = json!({ "inspect": [node, { "status": { "json": true } }] });
                let printed = timeout(STATUS_TIMEOUT, ask_supervisor(&query))
                    .await
                    .ok()?
                    .ok()?
                    .ok()?;
                Some((
                    node,
                    serde_json::from_str::<Status>(printed["stdout"].as_str()?).ok()?,
                ))
            }),
    );
    let mut all = Findings::new();
    for (node, status) in view
        .wait(2 * STATUS_TIMEOUT, async { Ok(asking.await) })
        .into_iter()
        .flatten()
        .flatten()
    {
        all.insert(
            node,
            status
                .findings
                .into_iter()
                .take(MAX_FINDINGS_OF_MACHINE)
                .collect(),
        );
    }
    all
}

/// Passes a query about machines to this server's supervisor, which can reach them. The caller has
/// to be an administrator.
#[keelson_process::boxed]
pub async fn ask_supervisor(query: &Value) -> std::io::Result<Result<Value, String>> {
    let liveness = std::env::var_os(keelson_process::liveness::SOCKET).map(PathBuf::from);
    let liveness =
        liveness.ok_or_else(|| std::io::Error::other("keelson has not started this API server"))?;
    let mut stream = UnixStream::connect(liveness.with_file_name(SOCKET)).await?;
    stream.write_all(format!("{query}\n").as_bytes()).await?;
    let mut response = Vec::new();
    stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_end(&mut response)
        .await?;
    Ok(serde_json::from_slice(&response)?)
}

/// Returns when `keelson config apply` stored the versions of the shared settings that are still
/// kept. Their content is sealed.
pub fn settings_applied(view: &View, history: &Arc<History>) -> Vec<Time> {
    if !view.may_list(NODES, "") {
        return Vec::new();
    }
    let (cluster, history) = (view.caller.cluster.clone(), history.clone());
    let reading = async move {
        let [key, range_end] = SETTINGS.map(Into::into);
        let request = RangeRequest {
            key,
            range_end,
            keys_only: true,
            limit: MAX_SETTINGS,
            ..RangeRequest::default()
        };
        let mut times = Vec::new();
        for pair in cluster
            .store()
            .range(request)
            .await
            .map_err(StatusError::internal)?
            .kvs
        {
            times.extend(
                past::time_near(&history, &cluster, pair.create_revision)
                    .await?
                    .map(|time| Time(Some(time))),
            );
        }
        Ok(times)
    };
    view.wait(STORE_TIMEOUT, reading).unwrap_or_default()
}
