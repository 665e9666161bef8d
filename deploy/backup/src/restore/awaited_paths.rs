//! Keeps the pods of a restored cluster from this machine's hand-made volumes until the restore has
//! dealt with those.
//!
//! The cluster starts before its volumes are restored. A pod would otherwise fill an empty
//! directory, or create a missing hostPath, and the restore never writes over data.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_terminal::Result;
use keelson_volumes::copier::AWAITED;

use crate::volumes::{Contents, Record};

/// Marks the hand-made volumes of the backup as [awaited](AWAITED) on this machine's nodes, and
/// removes the marks of earlier restores.
pub fn mark(layout: &Layout, cluster: &Cluster, contents: &Contents) -> Result<()> {
    let copied = contents
        .records
        .iter()
        .filter(|record| record.copied.is_ok());
    let hand_made =
        Vec::from_iter(copied.filter(|record| Record::hand_made_path(&record.volume).is_some()));
    for node in cluster.node_names() {
        let folder = layout.node_state(&node).join("agent/volumes");
        files::remove(&folder.join(AWAITED))?;
        // A hostPath volume without an affinity lets its pods run on this node, whichever node it
        // was on.
        let may_be_here = |record: &&&Record| {
            record.node() == node
                || record
                    .volume
                    .spec
                    .as_ref()
                    .is_some_and(|spec| spec.node_affinity.is_none())
        };
        let uids = hand_made
            .iter()
            .filter(may_be_here)
            .filter_map(|record| record.volume.metadata.uid.as_ref());
        // The UID comes from the backup's file, and becomes the name of a file.
        for uid in uids.filter(|uid| {
            uid.chars()
                .all(|letter| letter.is_ascii_hexdigit() || letter == '-')
        }) {
            files::directory(&folder, 0o700)?;
            files::write(&folder.join(AWAITED).join(uid), &[], 0o600)?;
        }
    }
    Ok(())
}
