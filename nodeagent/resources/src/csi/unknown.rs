//! Volumes whose record is damaged or missing. Such a volume is in use until the kernel shows that
//! it is not.

use std::io;

use k8s_openapi::api::core::v1::PersistentVolume;

use super::mounts::MountPoints;
use super::record::{Record, owner_of};
use super::{Csi, Use};

impl Csi {
    /// Writes their records anew from their PersistentVolumes, and forgets the others once they are
    /// unmounted.
    pub(super) async fn identify(&self) -> io::Result<()> {
        let unknown = self.unknown.lock().clone();
        for key in unknown {
            let (pod_uid, name) = &key;
            // A node may read only the volumes of its present pods, and an inline volume has no
            // object.
            let volume = self.client.all::<PersistentVolume>().get(name).await.ok();
            if let Some(mut record) = volume.and_then(|volume| Record::of(pod_uid, &volume)) {
                record.attach_to(&self.node);
                self.uses.lock().entry(key.clone()).or_insert(Use {
                    record,
                    ..Use::default()
                });
            }
            let known = self.uses.lock().get(&key).map(|used| used.record.clone());
            match known {
                Some(record) => self.save(&record).await?,
                None if MountPoints::read(&self.root)?
                    .iter()
                    .any(|point| owner_of(&self.root, point).as_ref() == Some(&key)) =>
                {
                    continue;
                }
                None => {}
            }
            self.unknown.lock().remove(&key);
        }
        Ok(())
    }

    /// Whether an entry of the node's `volumesInUse` that no record accounts for has to stay.
    pub(super) fn may_be_mounted(&self, unique_name: &str) -> io::Result<bool> {
        let Some(record) = Record::of_unique_name(unique_name) else {
            return Ok(false);
        };
        Ok(
            MountPoints::read(&self.root)?.has(&record.staging(&self.root))
                || !self.unknown.lock().is_empty(),
        )
    }
}
