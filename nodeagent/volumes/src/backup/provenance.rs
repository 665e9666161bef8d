//! Describes the copy of a volume from which a snapshot was read. It is stored as JSON in the
//! snapshot's description.

use keelson_volumes::lineage::Lineage;
use rustic_core::repofile::SnapshotFile;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Provenance {
    pub lineage: Lineage,
    /// See [`boot_of`](crate::record::boot_of).
    pub boot: String,
}

impl Provenance {
    pub fn of(snapshot: &SnapshotFile) -> Provenance {
        let recorded = snapshot
            .description
            .as_ref()
            .and_then(|json| serde_json::from_str(json).ok());
        recorded.unwrap_or_else(|| Provenance {
            lineage: Lineage::unrecorded(snapshot.time.timestamp()),
            boot: String::new(),
        })
    }
}
