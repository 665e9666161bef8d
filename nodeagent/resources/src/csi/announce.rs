//! What the cluster learns of this node's drivers and volumes: its CSINode, labels of its topology,
//! and `volumesInUse`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::CSINode;
use keelson_client::{Patch, annotation};
use keelson_process::BoxError;
use serde_json::{Value, json};

use super::Csi;
use super::driver::Driver;

const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

impl Csi {
    pub(super) async fn report_uses(&self) -> Result<(), BoxError> {
        let mut reported = self.reported.lock().await;
        // Unknown while a request is under way, which may be given up.
        let (listed, is_certain) = match reported.take() {
            Some(listed) => (listed, true),
            None => {
                let status = self.client.all::<Node>().get(&self.node).await?.status;
                (
                    status
                        .and_then(|status| status.volumes_in_use)
                        .unwrap_or_default(),
                    false,
                )
            }
        };
        let mut names: BTreeSet<String> = {
            let uses = self.uses.lock();
            let attached = uses
                .values()
                .filter(|used| !used.record.attachment.is_empty());
            attached.map(|used| used.record.unique_name()).collect()
        };
        for name in &listed {
            if !names.contains(name) && self.may_be_mounted(name)? {
                names.insert(name.clone());
            }
        }
        let names = Vec::from_iter(names);
        if !is_certain || listed != names {
            let patch = Patch::Merge(json!({"status": {"volumesInUse": names}}));
            self.client
                .all::<Node>()
                .patch_status(&self.node, &patch)
                .await?;
        }
        *reported = Some(names);
        Ok(())
    }

    /// Makes the API say that these are the node's drivers.
    pub(super) async fn announce(&self, drivers: &BTreeMap<&str, &Driver>) -> Result<(), BoxError> {
        let nodes = self.client.all::<Node>();
        let node = nodes.get(&self.node).await?;
        if let Some(metadata) = metadata(&node, drivers)? {
            nodes
                .patch(&self.node, &Patch::Merge(json!({"metadata": metadata})))
                .await?;
        }
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": self.node, "uid": node.metadata.uid});
        let entries: Vec<Value> = drivers.values().copied().map(entry).collect();
        let mut object = json!({"metadata": {"name": self.node, "ownerReferences": [owner]}, "spec": {"drivers": entries}});
        let api = self.client.all::<CSINode>();
        let Some(known) = api.find(&self.node).await? else {
            api.create(&keelson_client::codecs::from_value(object)?)
                .await?;
            return Ok(());
        };
        // An entry cannot change: it goes and comes anew.
        let known = serde_json::to_value(known)?;
        let known = known["spec"]["drivers"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let kept: Vec<Value> = known
            .iter()
            .filter(|entry| entries.contains(entry))
            .cloned()
            .collect();
        for step in (kept.len() < known.len())
            .then_some(kept)
            .into_iter()
            .chain([entries])
        {
            object["spec"]["drivers"] = step.into();
            api.patch(&self.node, &Patch::Merge(object.clone())).await?;
        }
        Ok(())
    }
}

fn entry(driver: &Driver) -> Value {
    let info = &driver.info;
    let mut entry = json!({"name": driver.name, "nodeID": info.node_id});
    if !info.topology.segments.is_empty() {
        entry["topologyKeys"] = info.topology.segments.keys().cloned().collect();
    }
    if let Some(count) = driver.max_volumes() {
        entry["allocatable"] = json!({"count": count});
    }
    entry
}

/// What has to change of the Node. Labels stay when their driver goes: volumes' affinities name
/// them.
fn metadata(node: &Node, drivers: &BTreeMap<&str, &Driver>) -> Result<Option<Value>, String> {
    let mut labels = BTreeMap::new();
    for (key, value) in drivers
        .values()
        .flat_map(|driver| &driver.info.topology.segments)
    {
        match node
            .metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(key))
        {
            Some(known) if known == value => {}
            Some(known) => {
                return Err(format!(
                    "detected topology value collision: driver reported {key:?}:{value:?} but existing label is {key:?}:{known:?}"
                ));
            }
            None => drop(labels.insert(key, value)),
        }
    }
    let ids: BTreeMap<_, _> = drivers
        .iter()
        .map(|(name, driver)| (name, &driver.info.node_id))
        .collect();
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    let known = annotation(&node.metadata, NODE_IDS);
    Ok((!labels.is_empty() || known != ids.as_deref())
        .then(|| json!({"labels": labels, "annotations": {NODE_IDS: ids}})))
}
