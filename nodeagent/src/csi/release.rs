//! A volume's way back from a pod that has ended.

use keelson_process::BoxError;
use tonic::Code;

use super::driver::Driver;
use super::messages::Undo;
use super::record::{Mode, Record};
use super::{Csi, key};

impl Csi {
    /// Takes all volumes from a pod of which nothing runs. Until this succeeds the pod's directory may hold their data.
    pub async fn release(&self, pod_uid: &str) -> Result<(), String> {
        let mut records: Vec<Record> = self.uses.lock().values().map(|used| used.record.clone()).collect();
        records.retain(|record| record.pod_uid == pod_uid);
        let mut outcome = Ok(());
        for record in &records {
            if let Err(why) = self.release_one(record).await {
                outcome = Err(format!("UnmountVolume.TearDown failed for volume {:?} : {why}", record.name));
            }
        }
        if !records.is_empty()
            && let Err(error) = self.report_uses().await
        {
            tracing::warn!(%error, "cannot report that volumes are free, trying again later");
        }
        outcome
    }

    async fn release_one(&self, record: &Record) -> Result<(), BoxError> {
        let _turn = self.turn(record).await;
        self.note(record, |used| (used.is_published, used.is_due) = (false, false));
        let (target, staging) = (record.target(&self.root), record.staging(&self.root));
        let shares = |other: &Record| other != record && other.staging(&self.root) == staging;
        let is_last = !self.uses.lock().values().any(|used| shares(&used.record) && used.record.is_saved(&self.root));
        if record.is_saved(&self.root) {
            let driver = self.driver(&record.driver_name).await?;
            undo(&driver, "NodeUnpublishVolume", record, driver.sees(&target)).await?;
            if let Some(path) = self.staging_path(&driver, record).filter(|_| is_last) {
                undo(&driver, "NodeUnstageVolume", record, path).await?;
            }
            record.remove(&self.root)?;
        }
        if is_last {
            let around = if record.volume_mode == Mode::Block { target.parent() } else { staging.parent() };
            for directory in [staging.as_path()].into_iter().chain(around) {
                // One that is not empty is the driver's, and stays.
                let _ = std::fs::remove_dir(directory);
            }
        }
        self.uses.lock().remove(&key(record));
        Ok(())
    }
}

async fn undo(driver: &Driver, method: &str, record: &Record, path: String) -> Result<(), BoxError> {
    match driver.tell(method, &Undo { volume_id: record.volume_handle.clone(), path }, &Default::default()).await {
        // An inline volume ends with the first such call, and the agent may have been killed before it heard so.
        Err(error) if error.code != Code::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
