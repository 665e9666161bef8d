//! `keelson why`, `keelson plan` and `keelson network flows`. The API server finds things out;
//! these ask it and print its reports.

pub mod network;
pub mod plan;
mod policies;
pub mod why;

use keelson_terminal::{Error, Result};
use serde::Deserialize;

/// An object as reports name it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(default)]
struct Ref {
    kind: String,
    namespace: String,
    name: String,
}

impl std::fmt::Display for Ref {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.pad(&format!("{}/{}", self.kind.to_ascii_lowercase(), self.name))
    }
}

/// A report as it came, for `-o json`, and as this binary reads it.
fn read<Report: serde::de::DeserializeOwned>(report: &serde_json::Value) -> Result<Report> {
    Report::deserialize(report).map_err(|error| Error::tried("read the API server's report", error))
}
