//! What a strategy may read of the cluster.

use std::sync::Arc;

use bytes::Bytes;
use ipnet::IpNet;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::Registry;
use crate::port_range::PortRange;

/// Settings and cached objects, which may be some milliseconds old. No method blocks.
pub trait ClusterView: Sync {
    fn registry(&self) -> &Registry;

    /// Returns the ranges of Services: one for each address family, the primary one first.
    fn service_cidrs(&self) -> Vec<IpNet>;

    fn node_port_range(&self) -> PortRange;

    fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<dyn CachedObject>>;

    /// Returns the objects of all namespaces.
    fn list(&self, group: &str, resource: &str) -> Vec<Arc<dyn CachedObject>>;
}

/// An object in the watch cache, which is parsed only on demand.
pub trait CachedObject {
    fn namespace(&self) -> &str;

    fn name(&self) -> &str;

    fn to_json(&self) -> Bytes;

    fn value(&self) -> Result<Value, StatusError>;
}
