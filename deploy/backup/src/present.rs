//! What the running store is asked before a backup: how far it has come, and whether anything but
//! heartbeats has changed.

use std::time::Duration;

use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{RangeRequest, StatusRequest};
use keelson_grpc::mvccpb::KeyValue;
use keelson_grpc::paging::prefix_end;
use keelson_machine::cluster::Layout;
use keelson_machine::store::{Access, each_pair};
use keelson_objects::meta;
use keelson_pushed_images::catalog;
use keelson_terminal::{Error, Result, in_time};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tonic::transport::Channel;

use super::contents::Contents;
use super::snapshot::VOLUMES;

const TIMEOUT: Duration = Duration::from_secs(10);
const LEASES: &[u8] = b"/registry/leases/";
/// The key of the schedules, and the beginning of their lock's.
pub const SCHEDULES: &str = "/keelson/backups";
const NODES: &str = "/registry/minions/";
/// It is written with most other keys, also with a user's Leases.
const AUTHOR: &[u8] = b"/registry/author";

pub struct Present {
    channel: Channel,
    /// The ID of the store's cluster.
    pub store: u64,
    /// Unless it may be stale, no acknowledged write has a later one.
    pub revision: i64,
    pub may_be_stale: bool,
    /// The size of the store's keys and values.
    pub bytes: u64,
}

impl Present {
    /// As a quorum confirms it.
    pub async fn confirmed(layout: &Layout) -> Result<Present> {
        Self::read(layout, false).await.map_err(|error| {
            Error::new("no quorum of the store confirms its state, so a backup could lack acknowledged writes")
                .listing(vec![error.to_string()])
                .hint("start the other servers; to save what this one has all the same: keelson backup FILE --allow-stale")
        })
    }

    /// The same, or else as one member has it.
    pub async fn even_if_stale(layout: &Layout) -> Result<Present> {
        match Self::read(layout, false).await {
            Ok(present) => Ok(present),
            Err(_) => Self::read(layout, true).await,
        }
    }

    async fn read(layout: &Layout, serializable: bool) -> Result<Present> {
        let channel = Access::own(layout)?.any().await?;
        let asked = async {
            let request = RangeRequest {
                key: "/".into(),
                serializable,
                ..RangeRequest::default()
            };
            let header = KvClient::new(channel.clone())
                .range(request)
                .await?
                .into_inner()
                .header
                .unwrap_or_default();
            let status = MaintenanceClient::new(channel.clone())
                .status(StatusRequest {})
                .await?
                .into_inner();
            Ok((header, status.db_size_in_use.unsigned_abs()))
        };
        let asked = async {
            asked
                .await
                .map_err(|status: tonic::Status| status.message().to_owned())
        };
        let (header, bytes) = in_time("read the store", TIMEOUT, asked).await?;
        Ok(Present {
            channel,
            store: header.cluster_id,
            revision: header.revision,
            may_be_stale: serializable,
            bytes,
        })
    }

    /// Returns true if the store has a PersistentVolume or the list of pushed images. It needs no
    /// API server.
    pub async fn has_volumes_or_images(&self) -> Result<bool> {
        let images = format!(
            "/registry/configmaps/{}/{}",
            catalog::NAMESPACE,
            catalog::NAME
        );
        for (key, range_end) in [
            (VOLUMES.to_owned(), prefix_end(VOLUMES.as_bytes())),
            (images, Default::default()),
        ] {
            let serializable = self.may_be_stale;
            let request = RangeRequest {
                key: key.into(),
                range_end,
                count_only: true,
                serializable,
                ..Default::default()
            };
            let counted = in_time(
                "read the store",
                TIMEOUT,
                KvClient::new(self.channel.clone()).range(request),
            )
            .await?;
            if counted.into_inner().count > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns a fingerprint of the store and these files. Two fingerprints are equal if only
    /// heartbeats and Events were written between them.
    pub async fn fingerprint(&self, contents: &Contents) -> Result<String> {
        let mut hash = Sha256::new();
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            keys_only: true,
            ..Default::default()
        };
        self.each(all, |pair| {
            if let Some(revision) = revision_that_counts(pair) {
                hash.update([&pair.key[..], &[0], &revision.to_be_bytes()].concat());
            }
        })
        .await?;
        let nodes = RangeRequest {
            key: NODES.into(),
            range_end: prefix_end(NODES.as_bytes()),
            ..Default::default()
        };
        self.each(nodes, |node| hash.update(without_status(&node.value)))
            .await?;
        for entry in &contents.entries {
            hash.update(entry.path.as_os_str().as_encoded_bytes());
            hash.update(Sha256::digest(entry.content.as_deref().unwrap_or_default()));
        }
        Ok(hex::encode(hash.finalize()))
    }

    async fn each(&self, range: RangeRequest, visit: impl FnMut(&KeyValue)) -> Result<()> {
        let range = RangeRequest {
            revision: self.revision,
            ..range
        };
        each_pair(self.channel.clone(), range, "read the store's keys", visit).await
    }
}

/// None for what expires by itself, as Events do.
fn revision_that_counts(pair: &KeyValue) -> Option<i64> {
    let beats = pair.key.starts_with(LEASES) || pair.key.starts_with(NODES.as_bytes());
    // The schedules' record and their lock change with each scheduled backup.
    let beats = beats || pair.key.starts_with(SCHEDULES.as_bytes());
    (pair.lease == 0 && pair.key != AUTHOR).then_some(if beats {
        pair.create_revision
    } else {
        pair.mod_revision
    })
}

/// What people set on a Node. Nothing, if Nodes are encrypted.
fn without_status(node: &[u8]) -> String {
    let mut node = serde_json::from_slice(node)
        .ok()
        .filter(Value::is_object)
        .unwrap_or_else(|| json!({}));
    meta::remove_annotation(&mut node, meta::TRACEPARENT);
    json!([
        node["metadata"]["labels"],
        node["metadata"]["annotations"],
        node["spec"]
    ])
    .to_string()
}
