//! A version of a group that an extension API server serves, as that server last described it.

use bytes::Bytes;
use serde_json::Value;

#[derive(Clone, Default, PartialEq)]
pub struct Extension {
    pub group: String,
    pub version: String,
    pub group_priority: i64,
    pub version_priority: i64,
    /// The server responded when it was last asked.
    pub is_current: bool,
    /// Each an APIResourceDiscovery of `apidiscovery.k8s.io`.
    pub resources: Vec<Value>,
    /// `paths` and `definitions` of OpenAPI v2 in JSON; empty if it has none.
    pub openapi_v2: Bytes,
    /// The query, with its `?`, that tells this state of its OpenAPI v3 document from others. None:
    /// it has no such document.
    pub openapi_v3: Option<String>,
}
