//! What containers and pods use.

use prost::Message;

use super::Texts;
use super::containers::ContainerMetadata;
use super::sandboxes::SandboxMetadata;

#[derive(Clone, PartialEq, Message)]
pub struct ListContainerStatsRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<ContainerStatsFilter>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerStatsFilter {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub sandbox_id: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Texts,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerStats {
    #[prost(message, optional, tag = "1")]
    pub attributes: Option<ContainerAttributes>,
    #[prost(message, optional, tag = "2")]
    pub cpu: Option<CpuUsage>,
    #[prost(message, optional, tag = "3")]
    pub memory: Option<MemoryUsage>,
    #[prost(message, optional, tag = "4")]
    pub writable_layer: Option<FilesystemUsage>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerAttributes {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<ContainerMetadata>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Texts,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: Texts,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListSandboxStatsRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<SandboxStatsFilter>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SandboxStatsFilter {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Texts,
}

#[derive(Clone, PartialEq, Message)]
pub struct SandboxStats {
    #[prost(message, optional, tag = "1")]
    pub attributes: Option<SandboxAttributes>,
    #[prost(message, optional, tag = "2")]
    pub linux: Option<LinuxSandboxStats>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SandboxAttributes {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SandboxMetadata>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Texts,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: Texts,
}

#[derive(Clone, PartialEq, Message)]
pub struct LinuxSandboxStats {
    #[prost(message, optional, tag = "1")]
    pub cpu: Option<CpuUsage>,
    #[prost(message, optional, tag = "2")]
    pub memory: Option<MemoryUsage>,
    #[prost(message, repeated, tag = "5")]
    pub containers: Vec<ContainerStats>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CpuUsage {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub core_nanoseconds: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemoryUsage {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub working_set_bytes: Option<u64>,
    #[prost(message, optional, tag = "4")]
    pub usage_bytes: Option<u64>,
    #[prost(message, optional, tag = "5")]
    pub rss_bytes: Option<u64>,
    #[prost(message, optional, tag = "6")]
    pub page_faults: Option<u64>,
    #[prost(message, optional, tag = "7")]
    pub major_page_faults: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FilesystemUsage {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub mount_point: Option<String>,
    #[prost(message, optional, tag = "3")]
    pub used_bytes: Option<u64>,
    #[prost(message, optional, tag = "4")]
    pub inodes_used: Option<u64>,
}
