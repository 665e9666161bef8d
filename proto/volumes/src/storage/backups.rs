//! The annotations that control the backups of volumes, and show their state.

/// On a claim or a namespace, as an annotation or a label: with `false`, the data is in no backup.
pub const BACKUP: &str = "keelson.dev/backup";
/// On a claim: for how long a backup may pause its pods.
pub const MAX_PAUSE: &str = "keelson.dev/backup-max-pause";
/// On a volume: when its last whole copy was taken.
pub const LAST_BACKUP: &str = "keelson.dev/last-backup";
/// On a volume or a namespace whose restore has not finished: what it is restored from.
pub const RESTORING: &str = "keelson.dev/restoring";
/// On a volume: the time since which verification has read all data of its last backup.
pub const READ_BACK: &str = "keelson.dev/backup-read-back";
/// On a volume: the ID of the lineage that its last restore has begun.
pub const LINEAGE: &str = "keelson.dev/lineage";

/// Returns true if these values of the label and of the annotation [`BACKUP`] keep a claim or a
/// namespace out of backups.
pub fn opts_out(label: Option<&str>, annotation: Option<&str>) -> bool {
    [label, annotation.map(str::trim)].contains(&Some("false"))
}
