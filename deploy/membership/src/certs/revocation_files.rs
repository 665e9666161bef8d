//! The lists of revoked certificates that a machine keeps outside its store.

use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_process::identity::revocation::Entry;
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy)]
pub enum RevocationFile {
    /// The list as this server last saw it. It stands in for a store that is lost, damaged, or
    /// moved away.
    LastSeen,
    /// The revocations that a restored or recovered store may lack. The supervisor adds them before
    /// it starts an API server.
    Pending,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Content {
    cluster_id: String,
    entries: Vec<Entry>,
}

impl RevocationFile {
    fn path(self, layout: &Layout) -> PathBuf {
        layout.state().join(match self {
            RevocationFile::LastSeen => "revoked-certificates.json",
            RevocationFile::Pending => "pending-revocations.json",
        })
    }

    pub fn exists(self, layout: &Layout) -> bool {
        self.path(layout).exists()
    }

    /// Replaces the file with entries of the cluster that has this ID.
    pub(super) fn save(self, layout: &Layout, cluster_id: &str, entries: &[Entry]) -> Result<()> {
        let content = Content {
            cluster_id: cluster_id.to_owned(),
            entries: entries.to_vec(),
        };
        files::write(
            &self.path(layout),
            &serde_json::to_vec(&content).expect("entries are always JSON"),
            0o600,
        )
    }

    /// Returns no entries if the file is missing, damaged, or of another cluster.
    pub(super) fn load(self, layout: &Layout, cluster_id: &str) -> Vec<Entry> {
        let content =
            files::json::<Content>(&self.path(layout)).filter(|it| it.cluster_id == cluster_id);
        content.map(|it| it.entries).unwrap_or_default()
    }

    pub(super) fn remove(self, layout: &Layout) -> Result<()> {
        files::remove(&self.path(layout))
    }
}
