//! What the agent says to drivers and reads of their responses: the Node service of `csi.v1`.

use std::collections::BTreeMap;

use prost::Message;

pub type Texts = BTreeMap<String, String>;

#[derive(Message)]
pub struct NodeInfo {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(int64, tag = "2")]
    pub max_volumes: i64,
    #[prost(message, required, tag = "3")]
    pub topology: Topology,
}

#[derive(Message)]
pub struct Topology {
    #[prost(btree_map = "string, string", tag = "1")]
    pub segments: Texts,
}

#[derive(Message)]
pub struct NodeCapabilities {
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<NodeCapability>,
}

#[derive(Message)]
pub struct NodeCapability {
    /// An [`Ability`].
    #[prost(message, required, tag = "1")]
    pub rpc: Number,
}

/// Any of the messages of which the first field, a number, is all that counts here.
#[derive(Clone, Copy, Message)]
pub struct Number {
    #[prost(int64, tag = "1")]
    pub value: i64,
}

#[derive(Clone, Copy)]
pub enum Ability {
    Stage = 1,
    Expand = 3,
    CountWriters = 5,
    MountGroup = 6,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessMode {
    SingleNodeWriter = 1,
    MultiNodeReaderOnly = 3,
    MultiNodeMultiWriter = 5,
    SingleNodeSingleWriter = 6,
    SingleNodeMultiWriter = 7,
}

/// Has one of `block` and `mount`.
#[derive(Clone, Message)]
pub struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub block: Option<()>,
    #[prost(message, optional, tag = "2")]
    pub mount: Option<MountVolume>,
    /// An [`AccessMode`].
    #[prost(message, required, tag = "3")]
    pub access_mode: Number,
}

#[derive(Clone, Message)]
pub struct MountVolume {
    #[prost(string, tag = "1")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub mount_flags: Vec<String>,
    #[prost(string, tag = "3")]
    pub group: String,
}

#[derive(Message)]
pub struct Stage {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub publish_context: Texts,
    #[prost(string, tag = "3")]
    pub staging_path: String,
    #[prost(message, required, tag = "4")]
    pub capability: VolumeCapability,
    #[prost(btree_map = "string, string", tag = "5")]
    pub secrets: Texts,
    #[prost(btree_map = "string, string", tag = "6")]
    pub volume_context: Texts,
}

#[derive(Message)]
pub struct Publish {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub publish_context: Texts,
    #[prost(string, tag = "3")]
    pub staging_path: String,
    #[prost(string, tag = "4")]
    pub target_path: String,
    #[prost(message, required, tag = "5")]
    pub capability: VolumeCapability,
    #[prost(bool, tag = "6")]
    pub read_only: bool,
    #[prost(btree_map = "string, string", tag = "7")]
    pub secrets: Texts,
    #[prost(btree_map = "string, string", tag = "8")]
    pub volume_context: Texts,
}

/// The request of both NodeUnpublishVolume and NodeUnstageVolume.
#[derive(Message)]
pub struct Undo {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(string, tag = "2")]
    pub path: String,
}

#[derive(Message)]
pub struct Expand {
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(string, tag = "2")]
    pub volume_path: String,
    #[prost(message, required, tag = "3")]
    pub required_bytes: Number,
    #[prost(string, tag = "4")]
    pub staging_path: String,
    #[prost(message, required, tag = "5")]
    pub capability: VolumeCapability,
    #[prost(btree_map = "string, string", tag = "6")]
    pub secrets: Texts,
}
