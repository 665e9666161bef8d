//! A volume's way back from a pod that has ended.

use std::path::Path;

use keelson_process::BoxError;
use tonic::Code;

use super::driver::Driver;
use super::messages::Undo;
use super::mounts::MountPoints;
use super::record::{Mode, Record};
use super::{Csi, key};

impl Csi {
    /// Takes all volumes from a pod of which nothing runs. Until this succeeds the pod's directory
    /// may hold their data.
    #[keelson_process::boxed]
    pub async fn release(&self, pod_uid: &str) -> Result<(), String> {
        let failed = |name: &str, why: BoxError| {
            format!("UnmountVolume.TearDown failed for volume {name:?} : {why}")
        };
        let unknown = || {
            self.unknown
                .lock()
                .iter()
                .find(|(uid, _)| uid == pod_uid)
                .map(|(_, name)| name.clone())
        };
        if let Some(name) = unknown() {
            self.identify()
                .await
                .map_err(|error| failed(&name, error.into()))?;
        }
        let mut records: Vec<Record> = self
            .uses
            .lock()
            .values()
            .map(|used| used.record.clone())
            .collect();
        records.retain(|record| record.pod_uid == pod_uid);
        let advice = "its vol_data.json is damaged or missing, so its driver is unknown: unmount it on the node";
        let mut outcome = unknown().map_or(Ok(()), |name| Err(failed(&name, advice.into())));
        for record in &records {
            if let Err(why) = self.release_one(record).await {
                outcome = Err(failed(&record.name, why));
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
        self.note(record, |used| {
            (used.is_published, used.is_due) = (false, false)
        });
        let (target, staging) = (record.target(&self.root), record.staging(&self.root));
        let shares = |other: &Record| other != record && other.staging(&self.root) == staging;
        let others: Vec<Record> = self
            .uses
            .lock()
            .values()
            .map(|used| used.record.clone())
            .filter(shares)
            .collect();
        let mounts = MountPoints::read(&self.root)?;
        let has_volume = |one: &Record| {
            one.is_saved(&self.root)
                .map(|is| is || mounts.has(&one.target(&self.root)))
        };
        let mut is_last = !self
            .unknown
            .lock()
            .iter()
            .any(|(_, name)| *name == record.name);
        for other in &others {
            is_last &= !has_volume(other)?;
        }
        if has_volume(record)? || (is_last && mounts.has(&staging)) {
            let driver = self.driver(&record.driver_name).await?;
            self.undo(&driver, "NodeUnpublishVolume", record, &target)
                .await?;
            if is_last && self.staging_path(&driver, record).is_some() {
                self.undo(&driver, "NodeUnstageVolume", record, &staging)
                    .await?;
            }
            record.remove(&self.root)?;
        }
        if is_last {
            let around = if record.volume_mode == Mode::Block {
                target.parent()
            } else {
                staging.parent()
            };
            for directory in [staging.as_path()].into_iter().chain(around) {
                // One that is not empty is the driver's, and stays.
                let _ = std::fs::remove_dir(directory);
            }
        }
        self.uses.lock().remove(&key(record));
        Ok(())
    }

    /// Succeeds only when nothing is mounted at `path` any more.
    async fn undo(
        &self,
        driver: &Driver,
        method: &str,
        record: &Record,
        path: &Path,
    ) -> Result<(), BoxError> {
        let request = Undo {
            volume_id: record.volume_handle.clone(),
            path: driver.sees(path),
        };
        let response = match driver.tell(method, &request, &Default::default()).await {
            Ok(()) => "success".to_owned(),
            // An inline volume ends with the first such call, and the agent may have been killed
            // before it heard so.
            Err(error) if error.code == Code::NotFound => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if MountPoints::read(&self.root)?.has(path) {
            return Err(format!(
                "{} is still mounted after {method} returned {response}",
                path.display()
            )
            .into());
        }
        Ok(())
    }
}
