//! The conditions that the supervisor gives to its machine's Nodes, so that `keelson why` knows of
//! them anywhere. A Node has each only while it is true.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_client::Patch;
use keelson_machine::api;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Result, in_time};
use serde_json::json;

use crate::ends;
use crate::hangs::notes;

const TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY: Duration = Duration::from_secs(10);
/// Notes expire, and stopped processes continue, without telling anybody.
const RECHECK: Duration = Duration::from_secs(60);

pub const POD_TRAFFIC_BLOCKED: Condition = Condition {
    kind: "PodTrafficBlocked",
    reason: "HostNetworkSettings",
};
pub const PROCESS_HUNG: Condition = Condition {
    kind: "ProcessHung",
    reason: "NoProgress",
};
const PROCESS_REPLACED: Condition = Condition {
    kind: "ProcessReplaced",
    reason: "NoProgress",
};
const PROCESS_RESTARTING: Condition = Condition {
    kind: "ProcessRestarting",
    reason: "RepeatedEnds",
};

pub struct Condition {
    kind: &'static str,
    reason: &'static str,
}

impl Condition {
    pub fn message<'a>(&self, node: &'a Node) -> Option<&'a str> {
        let conditions = node.status.as_ref()?.conditions.as_ref()?;
        conditions
            .iter()
            .find(|condition| condition.type_ == self.kind)?
            .message
            .as_deref()
    }

    /// An empty message removes it.
    pub(super) async fn set(
        &self,
        layout: &Layout,
        cluster: &Cluster,
        message: &str,
    ) -> Result<()> {
        let nodes = api::client(layout)?.all::<Node>();
        for name in cluster.node_names() {
            let node = in_time("read the node", TIMEOUT, nodes.get(&name)).await?;
            if self.message(&node).unwrap_or_default() == message {
                continue;
            }
            let now = format!("{:.0}", jiff::Timestamp::now());
            let condition = match message {
                "" => json!({ "type": self.kind, "$patch": "delete" }),
                _ => {
                    json!({ "type": self.kind, "status": "True", "reason": self.reason, "message": message,
                    "lastHeartbeatTime": now, "lastTransitionTime": now })
                }
            };
            let patch = Patch::Strategic(json!({ "status": { "conditions": [condition] } }));
            in_time(
                "set the node's condition",
                TIMEOUT,
                nodes.patch_status(&name, &patch),
            )
            .await?;
        }
        Ok(())
    }
}

/// Sets an annotation of the machine's Nodes. An empty value removes it.
pub(super) async fn annotate(
    layout: &Layout,
    cluster: &Cluster,
    key: &str,
    value: &str,
) -> Result<()> {
    let nodes = api::client(layout)?.all::<Node>();
    let value = Some(value).filter(|value| !value.is_empty());
    for name in cluster.node_names() {
        let node = in_time("read the node", TIMEOUT, nodes.get(&name)).await?;
        if node
            .metadata
            .annotations
            .unwrap_or_default()
            .get(key)
            .map(String::as_str)
            != value
        {
            let patch = Patch::Merge(json!({ "metadata": { "annotations": { key: value } } }));
            in_time("annotate the node", TIMEOUT, nodes.patch(&name, &patch)).await?;
        }
    }
    Ok(())
}

/// Reports the processes that hang, were replaced, or end again and again. Never returns.
pub(super) async fn report_processes(layout: &Layout, cluster: &Cluster) {
    loop {
        let [hanging, replaced, restarting] =
            [notes::hanging, notes::replaced, ends::repeated].map(|lines| lines(layout).join(". "));
        let reported = async {
            PROCESS_HUNG.set(layout, cluster, &hanging).await?;
            PROCESS_REPLACED.set(layout, cluster, &replaced).await?;
            PROCESS_RESTARTING.set(layout, cluster, &restarting).await
        };
        let pause = match reported.await {
            Ok(()) if !hanging.is_empty() => RETRY,
            Ok(()) if !replaced.is_empty() || !restarting.is_empty() => RECHECK,
            Ok(()) => Duration::MAX,
            Err(error) => {
                tracing::debug!(%error, "the nodes do not show yet whether a process hangs or ends");
                RETRY
            }
        };
        let _ = tokio::time::timeout(pause, notes::CHANGED.notified()).await;
    }
}
