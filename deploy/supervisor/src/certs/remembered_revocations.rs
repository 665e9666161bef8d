//! The list of revoked certificates as this machine last wrote or merged it. It stands in for a store that is lost, damaged, or
//! already set aside.

use std::path::PathBuf;

use keelson_cli::Result;
use keelson_process::identity::revocation::Entry;
use serde::{Deserialize, Serialize};

use crate::cluster::Layout;
use crate::files;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Remembered {
    cluster_id: String,
    entries: Vec<Entry>,
}

fn file(layout: &Layout) -> PathBuf {
    layout.state().join("revoked-certificates.json")
}

/// Keeps a copy of the list of the cluster with this ID.
pub fn save(layout: &Layout, cluster_id: &str, entries: &[Entry]) -> Result<()> {
    let remembered = Remembered { cluster_id: cluster_id.to_owned(), entries: entries.to_vec() };
    files::write(&file(layout), &serde_json::to_vec(&remembered).expect("entries are always JSON"), 0o600)
}

/// Returns no entries if the copy is missing, damaged, or of another cluster.
pub(super) fn load(layout: &Layout, cluster_id: &str) -> Vec<Entry> {
    let remembered = files::json::<Remembered>(&file(layout)).filter(|it| it.cluster_id == cluster_id);
    remembered.map(|it| it.entries).unwrap_or_default()
}
