//! Node address management: every node has its part of the cluster's range in each address family,
//! and no two have the same.

mod ranges;

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, ObjectKey, Patch};
use parking_lot::Mutex;
use serde_json::json;

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;
use ranges::Families;

pub const CONTROLLER: &str = "node-ipam-controller";

pub const ENTRY: Entry = Entry {
    name: CONTROLLER,
    prepare: |options| {
        let ranges = Families::new(options.nodes.ranges())
            .map_err(|error| crate::error::Error::ClusterCidr(error.into()))?;
        match options.nodes.allocate_node_cidrs {
            true => entry::with(ranges, start),
            false => Ok(None),
        }
    },
};

/// Starts the controller on these cluster ranges.
async fn start(context: Arc<Context>, ranges: Families) {
    let queue = context.queue();
    let nodes = context.informer();
    nodes.synced().await;
    let controller = Arc::new(NodeIpam {
        client: context.client.clone(),
        nodes: nodes.clone(),
        events: context.events(CONTROLLER),
        ranges: Mutex::new(ranges),
    });
    // What nodes hold already is noted before the first part is given out.
    for node in nodes.store().values() {
        controller.note(node);
    }
    // One worker: parts are given out one after the other.
    context.start_workers(CONTROLLER, 1, &queue, controller.clone());
    context.spawn_vital(CONTROLLER, follow(nodes, queue, controller));
}

struct NodeIpam {
    client: Client,
    nodes: Informer<Node>,
    events: EventRecorder,
    ranges: Mutex<Families>,
}

/// As they are written, the primary one first.
fn listed(node: &Node) -> &[String] {
    let Some(spec) = node.spec.as_ref() else {
        return &[];
    };
    spec.pod_cidrs
        .as_deref()
        .filter(|all| !all.is_empty())
        .unwrap_or(spec.pod_cidr.as_slice())
}

fn cidrs(node: &Node) -> Vec<IpNet> {
    listed(node)
        .iter()
        .filter_map(|text| text.parse().ok())
        .collect()
}

impl NodeIpam {
    fn note(&self, node: &Node) {
        let name = meta::name(&node.metadata);
        for cidr in cidrs(node) {
            if let Err(error) = self.ranges.lock().occupy(name, cidr) {
                tracing::warn!(node = name, %error, "a node's pod CIDR is not ours to manage");
            }
        }
    }
}

/// A reference to a node as events about nodes carry it: its name instead of its uid.
pub fn node_reference(name: &str) -> ObjectReference {
    ObjectReference {
        kind: Some("Node".to_owned()),
        api_version: Some("v1".to_owned()),
        name: Some(name.to_owned()),
        uid: Some(name.to_owned()),
        ..Default::default()
    }
}

async fn follow(nodes: Informer<Node>, queue: WorkQueue<ObjectKey>, controller: Arc<NodeIpam>) {
    let mut changes = nodes.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied {
                old: Some(old),
                new,
            } if cidrs(&old) == cidrs(&new) && !cidrs(&new).is_empty() => {}
            Event::Applied { new, .. } => queue.add(new.key()),
            Event::Deleted(node) => controller.ranges.lock().release(meta::name(&node.metadata)),
            Event::Resync => follow::all(&nodes, &queue),
        }
    }
}

impl Reconciler for NodeIpam {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(node) = self.nodes.get_key(key) else {
            self.ranges.lock().release(&key.name);
            return Ok(None);
        };
        let name = meta::name(&node.metadata);
        self.note(&node);
        let parts = self.ranges.lock().complete(name, &cidrs(&node));
        let all: Vec<String> = match parts {
            Ok(parts) if parts.is_empty() => return Ok(None),
            Ok(parts) => listed(&node)
                .iter()
                .cloned()
                .chain(parts.iter().map(IpNet::to_string))
                .collect(),
            Err(error) => {
                let message = format!("Node {name} status is now: CIDRNotAvailable");
                self.events
                    .normal(&node_reference(name), "CIDRNotAvailable", message);
                return Err(Error::Again(error.to_string()));
            }
        };
        // The API lets nobody change a pod CIDR that is set, so only the identity of the node needs
        // to be certain. If the write fails, or its response is lost, the part stays held for this
        // node and the next try offers it again.
        let patch = Patch::Merge(json!({
            "metadata": {"uid": node.metadata.uid},
            "spec": {"podCIDR": all[0], "podCIDRs": all},
        }));
        match self.client.all::<Node>().patch(name, &patch).await {
            Err(error) if error.is_not_found() => Ok(None),
            outcome => Ok(outcome.map(|_| None)?),
        }
    }
}
