//! A volume's way to a pod.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use keelson_files::{Durable, Volatile};
use keelson_process::BoxError;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within, if_found};
use serde_json::{Map, Value, json};

use super::driver::Driver;
use super::messages::{Ability, Publish, Stage, Texts, VolumeCapability};
use super::mounts::MountPoints;
use super::record::{Lifecycle, Mode, Record};
use super::{Csi, LIMIT_REACHED, Use, Wanted, key};
use crate::volumes::payload::TokenRequest;
use crate::volumes::{self, Error, ownership};

/// After this long without an attachment the pod gets an event.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
/// A larger volume goes on being given to its fsGroup, and the pod's next attempt waits for that.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(120);
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

#[derive(Clone, Copy)]
enum Step {
    Attach,
    Stage,
    Publish,
}

impl Step {
    /// With the name that upstream's events have for the step.
    fn failed(self, record: &Record, why: impl ToString) -> Error {
        let step = match (record.volume_mode, self) {
            (Mode::Filesystem, Step::Attach) => "MountVolume.WaitForAttach",
            (Mode::Filesystem, Step::Stage) => "MountVolume.MountDevice",
            (Mode::Filesystem, Step::Publish) => "MountVolume.SetUp",
            (Mode::Block, Step::Attach) => "MapVolume.WaitForAttach",
            (Mode::Block, Step::Stage) => "MapVolume.SetUpDevice",
            (Mode::Block, Step::Publish) => "MapVolume.MapPodDevice",
        };
        Error::Driver {
            step,
            volume: record.name.clone(),
            reason: why.to_string(),
        }
    }
}

impl Csi {
    /// Gives the pod its volume, or brings it up to date, and says where it is. May be given up at
    /// any point.
    #[keelson_process::boxed]
    pub async fn provide(self: &Arc<Self>, mut wanted: Wanted) -> Result<PathBuf, Error> {
        let target = wanted.record.target(&self.root);
        self.notice_unmounted()
            .map_err(|error| Step::Publish.failed(&wanted.record, error))?;
        let known = self
            .uses
            .lock()
            .get(&key(&wanted.record))
            .cloned()
            .unwrap_or_default();
        if known.is_published && !known.is_due && !wanted.has_grown(known.bytes) {
            return Ok(target);
        }
        let rules = self
            .client
            .all::<CSIDriver>()
            .find(&wanted.record.driver_name)
            .await;
        let rules = rules
            .map_err(|error| Step::Publish.failed(&wanted.record, error))?
            .map(|driver| driver.spec);
        wanted
            .heed(rules, &self.node)
            .map_err(|why| Step::Publish.failed(&wanted.record, why))?;
        let record = self.begin_use(&mut wanted);
        let first = if wanted.is_inline() {
            Step::Publish
        } else {
            Step::Stage
        };
        let driver = self
            .driver(&record.driver_name)
            .await
            .map_err(|why| first.failed(&record, why))?;
        self.note(&record, |used| used.is_due = used.is_published);
        let attached = self
            .attachment(&driver, &wanted)
            .await
            .map_err(|why| Step::Attach.failed(&record, why))?;

        // A call that has begun keeps the turn until it ends, or the driver might mount after it
        // was told to unmount.
        let (turn, csi) = (self.turn(&record).await, self.clone());
        let calls = keelson_process::spawn(async move {
            let _turn = turn;
            csi.call_driver(&driver, &wanted, attached).await
        });
        calls
            .await
            .map_err(|error| Step::Publish.failed(&record, error))??;
        Ok(target)
    }

    fn begin_use(&self, wanted: &mut Wanted) -> Record {
        let mut uses = self.uses.lock();
        wanted
            .record
            .share_staging(uses.values().map(|used| &used.record));
        let fresh = Use {
            record: wanted.record.clone(),
            bytes: wanted.bytes,
            ..Use::default()
        };
        let used = uses.entry(key(&wanted.record)).or_insert(fresh);
        used.is_due = true;
        wanted.record.staged_as.clone_from(&used.record.staged_as);
        wanted.record.clone()
    }

    /// A volume that has lost its mount is published anew, or the next container would write to the
    /// node's own disk.
    pub(super) fn notice_unmounted(&self) -> io::Result<()> {
        // The table is read under the lock, so that it is newer than every publication.
        let mut uses = self.uses.lock();
        if uses.is_empty() {
            return Ok(());
        }
        let mounts = MountPoints::read(&self.root)?;
        for used in uses
            .values_mut()
            .filter(|used| used.is_published && used.was_mounted)
        {
            used.is_published = mounts.has(&used.record.target(&self.root));
            used.is_due |= !used.is_published;
        }
        Ok(())
    }

    /// Waits until the volume is attached, and gives what the driver's controller has to tell its
    /// node.
    async fn attachment(&self, driver: &Driver, wanted: &Wanted) -> Result<Texts, BoxError> {
        let record = &wanted.record;
        if record.attachment.is_empty() {
            return Ok(Texts::new());
        }
        self.report_uses().await?;
        let begun = Instant::now();
        while begun.elapsed() < ATTACH_TIMEOUT {
            let found = self
                .client
                .all::<VolumeAttachment>()
                .find(&record.attachment)
                .await?;
            let status = found
                .filter(|found| found.metadata.deletion_timestamp.is_none())
                .and_then(|found| found.status);
            let code = status
                .as_ref()
                .and_then(|status| status.attach_error.as_ref()?.error_code);
            if let Some(status) = status.filter(|status| status.attached) {
                return Ok(status.attachment_metadata.unwrap_or_default());
            }
            if code == Some(tonic::Code::ResourceExhausted.into())
                && wanted
                    .rules
                    .node_allocatable_update_period_seconds
                    .is_some()
            {
                self.update_limit(driver).await;
                return Err(LIMIT_REACHED.into());
            }
            tokio::time::sleep(
                (begun.elapsed() / 4).clamp(Duration::from_millis(50), Duration::from_secs(2)),
            )
            .await;
        }
        let Record {
            driver_name,
            volume_handle,
            ..
        } = record;
        Err(format!(
            "timed out waiting for external-attacher of {driver_name} CSI driver to attach volume {volume_handle}"
        )
        .into())
    }

    async fn call_driver(
        &self,
        driver: &Driver,
        wanted: &Wanted,
        attached: Texts,
    ) -> Result<(), Error> {
        let record = &wanted.record;
        let known = self.uses.lock().get(&key(record)).cloned();
        let known = known.ok_or_else(|| Step::Publish.failed(record, "the pod has ended"))?;
        let repeats = wanted.rules.requires_republish == Some(true);
        if !known.is_published {
            self.stage(driver, wanted, &attached)
                .await
                .map_err(|why| Step::Stage.failed(record, why))?;
        }
        if !known.is_published || repeats {
            self.publish(driver, wanted, attached)
                .await
                .map_err(|why| Step::Publish.failed(record, why))?;
        }
        self.note(record, |used| used.is_published = true);
        let has_its_size = self.grow(driver, wanted, known.bytes).await;
        self.note(record, |used| {
            used.is_due = repeats || !has_its_size;
            if has_its_size {
                used.bytes = wanted.bytes;
            }
        });
        Ok(())
    }

    /// As the driver sees it; `None` for a volume that is not staged.
    pub(super) fn staging_path(&self, driver: &Driver, record: &Record) -> Option<String> {
        let is_staged =
            driver.can(Ability::Stage) && record.volume_lifecycle_mode == Lifecycle::Persistent;
        is_staged.then(|| driver.sees(&record.staging(&self.root)))
    }

    async fn stage(
        &self,
        driver: &Driver,
        wanted: &Wanted,
        attached: &Texts,
    ) -> Result<(), BoxError> {
        let record = &wanted.record;
        let Some(staging_path) = self.staging_path(driver, record) else {
            return Ok(());
        };
        let staging = record.staging(&self.root);
        if self
            .uses
            .lock()
            .values()
            .any(|other| other.is_published && other.record.staging(&self.root) == staging)
        {
            // The pod may be the last to have it, and then has to unstage it.
            return Ok(self.save(record).await?);
        }
        let request = Stage {
            volume_id: record.volume_handle.clone(),
            publish_context: attached.clone(),
            staging_path,
            capability: capability(driver, wanted),
            secrets: self
                .secrets(wanted.source.node_stage_secret_ref.as_ref())
                .await?,
            volume_context: wanted.source.volume_attributes.clone().unwrap_or_default(),
        };
        on_volume(&staging, FILE_SYSTEM_TIMEOUT, std::fs::create_dir_all).await??;
        self.on_record(
            driver,
            record,
            "NodeStageVolume",
            &request,
            &request.secrets,
        )
        .await
    }

    async fn publish(
        &self,
        driver: &Driver,
        wanted: &Wanted,
        attached: Texts,
    ) -> Result<(), BoxError> {
        let record = &wanted.record;
        let target = record.target(&self.root);
        let mut request = Publish {
            volume_id: record.volume_handle.clone(),
            publish_context: attached,
            staging_path: self.staging_path(driver, record).unwrap_or_default(),
            target_path: driver.sees(&target),
            capability: capability(driver, wanted),
            read_only: wanted.read_only,
            secrets: self
                .secrets(wanted.source.node_publish_secret_ref.as_ref())
                .await?,
            volume_context: wanted.context(),
        };
        if let Some(tokens) = self.tokens_for(wanted).await? {
            let are_secret = wanted.rules.service_account_token_in_secrets == Some(true);
            let map = if are_secret {
                &mut request.secrets
            } else {
                &mut request.volume_context
            };
            map.insert(TOKENS.to_owned(), tokens);
        }
        // A mount is given to the fsGroup once: what the pod's processes make of modes stays when
        // the agent restarts.
        let given = target.with_file_name("given");
        if !MountPoints::read(&self.root)?.has(&target) {
            Volatile.remove(&given)?;
        }
        self.on_record(
            driver,
            record,
            "NodePublishVolume",
            &request,
            &request.secrets,
        )
        .await?;
        let is_mounted = MountPoints::read(&self.root)?.has(&target);
        self.note(record, |used| used.was_mounted = is_mounted);
        let Some(root) =
            if_found(on_volume(&target, FILE_SYSTEM_TIMEOUT, std::fs::metadata).await?)?
        else {
            let why = "the driver has mounted nothing that the node can see: it needs mountPropagation: Bidirectional";
            return Err(why.into());
        };
        let group = volumes::fs_group(&wanted.pod)
            .filter(|_| wanted.follows_group() && !driver.can(Ability::MountGroup));
        // The driver may also have replaced the mount within its call.
        if group.is_some_and(|group| root.gid() != group || !given.exists()) {
            let pod = wanted.pod.clone();
            let give = move |target: PathBuf| -> Result<(), BoxError> {
                ownership::give_to_pod(&target, &pod)?;
                Ok(Durable.write(&given, b"", 0o644)?)
            };
            on_volume(&target, OWNERSHIP_TIMEOUT, give).await??;
        }
        Ok(())
    }

    pub(super) async fn save(&self, record: &Record) -> io::Result<()> {
        let (record, root) = (record.clone(), self.root.clone());
        nodeagent_host::untrusted::blocking(move || record.save(&root)).await?
    }

    /// A call that will have to be undone. A first one that is refused outright leaves nothing that
    /// holds the pod back.
    async fn on_record(
        &self,
        driver: &Driver,
        record: &Record,
        method: &str,
        request: &impl prost::Message,
        secrets: &Texts,
    ) -> Result<(), BoxError> {
        let is_first = !record.is_saved(&self.root)?;
        self.save(record).await?;
        let outcome = driver.tell(method, request, secrets).await;
        if is_first && outcome.as_ref().is_err_and(|error| error.is_final()) {
            let mounts = MountPoints::read(&self.root)?;
            if !mounts.has(&record.staging(&self.root)) && !mounts.has(&record.target(&self.root)) {
                record.remove(&self.root)?;
            }
        }
        Ok(outcome?)
    }

    /// The tokens of the pod's service account that the driver asks for (KEP-1855).
    async fn tokens_for(&self, wanted: &Wanted) -> Result<Option<String>, BoxError> {
        let mut tokens = Map::new();
        for asked in wanted.rules.token_requests.iter().flatten() {
            let expiration_seconds = asked.expiration_seconds.unwrap_or(3600);
            let request = TokenRequest {
                audience: asked.audience.clone(),
                expiration_seconds,
            };
            let (token, expires) = self
                .tokens
                .issue(&wanted.pod, &request)
                .await
                .map_err(|error| error.0)?;
            tokens.insert(
                request.audience,
                json!({"token": token, "expirationTimestamp": expires}),
            );
        }
        Ok((!tokens.is_empty()).then(|| Value::Object(tokens).to_string()))
    }
}

/// Works on a path at which a driver may have mounted something that hangs.
async fn on_volume<T: Send + 'static>(
    path: &Path,
    timeout: Duration,
    work: impl FnOnce(PathBuf) -> T + Send + 'static,
) -> io::Result<T> {
    let owned = path.to_owned();
    blocking_within(&path.to_string_lossy(), timeout, move || work(owned)).await
}

pub(super) fn capability(driver: &Driver, wanted: &Wanted) -> VolumeCapability {
    let group = volumes::fs_group(&wanted.pod).filter(|_| driver.can(Ability::MountGroup));
    wanted.capability(driver.can(Ability::CountWriters), group)
}
