//! A span of a trace, as processes keep it and as the API server sends it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A finished span as it stands in the file. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SpanRecord {
    pub trace: String,
    pub span: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    pub process: String,
    pub name: String,
    pub start: u64,
    pub end: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
