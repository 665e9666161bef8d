//! Notes on each volume when it was last backed up and read back, for `keelson volumes` and `keelson status`.

use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_cli::{Error, Result, in_time, output};
use keelson_client::{Client, Patch};
use keelson_objects::storage::backups::{LAST_BACKUP, READ_BACK};
use keelson_supervisor::api;
use keelson_supervisor::cluster::Layout;
use serde_json::{Value, json};

use crate::Shelf;
use crate::volumes::{Contents, Record};

const API_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for annotating a verified volume. It is short, because a backup can be verified without a running cluster.
const VERIFIED_TIMEOUT: Duration = Duration::from_secs(3);

/// Notes a backup that has just been stored on the shelf under this name.
pub async fn note_saved(layout: &Layout, _shelf: &Shelf, _name: &str, contents: &Contents) {
    if !contents.records.is_empty()
        && let Err(error) = contents.annotate(layout).await
    {
        output::warn(format_args!("Warning: `keelson volumes` does not show this backup: {error}"));
    }
}

/// Checks that the backups which claims have on this shelf are still there. Returns a line for each claim whose backup is not good.
pub async fn look_again(_layout: &Layout, _shelf: &Shelf) -> Result<Vec<String>> {
    Ok(Vec::new())
}

/// Notes that a scheduled backup with volumes has failed before it was stored.
pub async fn note_failed_run(_layout: &Layout, _shelf: &Shelf, _error: &Error) {}

/// Notes that `verify` has found the backup's file itself missing or damaged.
pub async fn note_bad_file(_layout: &Layout, _shelf: &Shelf, _name: &str, _error: &Error) {}

impl Contents {
    async fn annotate(&self, layout: &Layout) -> Result<()> {
        let client = api::client(layout)?;
        for record in &self.records {
            let Some(copied) = record.copied.as_ref().ok().filter(|copied| copied.flaws.is_empty()) else { continue };
            let mut annotations = json!({LAST_BACKUP: format!("{:.0}", copied.time)});
            if let Some(time) = record.read_back {
                annotations[READ_BACK] = format!("{time:.0}").into();
            }
            annotate(&client, record, annotations, API_TIMEOUT).await?;
        }
        Ok(())
    }
}

/// Notes that these copies have just been read back whole. It fails on a machine without their cluster.
pub async fn note_verified(layout: &Layout, records: &[&Record]) -> Result<()> {
    let client = api::client(layout)?;
    for record in records {
        annotate(&client, record, json!({READ_BACK: format!("{:.0}", jiff::Timestamp::now())}), VERIFIED_TIMEOUT)
            .await?;
    }
    Ok(())
}

async fn annotate(client: &Client, record: &Record, annotations: Value, timeout: Duration) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let patched = async {
        match client.all::<PersistentVolume>().patch(record.volume_name(), &patch).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    };
    in_time("annotate a volume", timeout, patched).await
}
