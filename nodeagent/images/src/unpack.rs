//! From layers to a snapshot that containers start from, and that is known to hold what the layers
//! do.
//!
//! containerd commits a snapshot in its database without syncing the files. So a layer is synced
//! here before it is committed, and gets labels with its checksums, which each agent compares
//! before it first uses the layer. A snapshot without them, of an earlier release or of `ctr`, is
//! compared with a fresh copy.
//!
//! A damaged snapshot cannot be removed while containers have it, so its replacement gets another
//! name. containerd's garbage collector removes the old one after its last container.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use containerd_client::services::v1::ApplyRequest;
use containerd_client::services::v1::snapshots::{
    CommitSnapshotRequest, Info, ListSnapshotsRequest, PrepareSnapshotRequest,
    RemoveSnapshotRequest, StatSnapshotRequest, UpdateSnapshotRequest, ViewSnapshotRequest,
};
use containerd_client::types;
use keelson_files::damage::{Failure, examine};
use nodeagent_containerd::{
    Containerd, Error, LAYER_TIMEOUT, Lease, blocking, failed, missing_is_fine, random_id,
};
use nodeagent_host::fairness::KeyedSemaphore;
use parking_lot::Mutex;
use tonic::Code;

use super::documents::{Config, Descriptor, Manifest, chain_ids};
use super::tree::{self, Checksums};

/// Labels of committed snapshots. The last has the chain ID that the snapshot could not have as its
/// name.
const CHECKSUM: &str = "keelson.dev/checksum";
const ATTRIBUTES: &str = "keelson.dev/attributes";
const REPLACES: &str = "keelson.dev/replaces";
/// containerd's label for the diff ID that a blob was found to have.
const UNCOMPRESSED: &str = "containerd.io/uncompressed";
/// Instead of a checksum.
const DAMAGED: &str = "damaged";
const MAX_VERIFIED: usize = 8192;

pub struct Layers {
    containerd: Containerd,
    snapshotter: String,
    /// Serializes the work on each layer, keyed by chain ID.
    turns: KeyedSemaphore,
    /// The snapshots that this agent has unpacked or compared.
    verified: Mutex<HashSet<String>>,
}

/// The work on one image.
pub struct Attempt<'a> {
    pub lease: &'a Lease,
    /// Also compares what this agent has compared before.
    pub is_thorough: bool,
    pub has_found_damage: bool,
    /// The image is new here, so its config may list the diff IDs of layers that its author has
    /// never had.
    pub is_pull: bool,
}

struct Layer<'a> {
    blob: &'a Descriptor,
    diff_id: &'a str,
    chain_id: &'a str,
    /// The snapshot of the layers below.
    parent: &'a str,
}

/// A layer that is unpacked and not committed.
struct Extracted {
    key: String,
    directory: Option<PathBuf>,
    checksums: Checksums,
}

impl Layers {
    pub fn new(containerd: Containerd, snapshotter: String) -> Layers {
        Layers {
            containerd,
            snapshotter,
            turns: KeyedSemaphore::new(1),
            verified: Mutex::default(),
        }
    }

    /// Applies what is missing or damaged, in order, and returns the top snapshot. `None`: the blob
    /// of such a layer has to be fetched.
    pub async fn unpack(
        &self,
        manifest: &Manifest,
        config: &Config,
        attempt: &mut Attempt<'_>,
    ) -> Result<Option<String>, Error> {
        if manifest.layers.len() != config.diff_ids.len() {
            return Err(Error::InvalidSpec(
                "mismatched image rootfs and manifest layers".into(),
            ));
        }
        let mut top = String::new();
        for ((blob, diff_id), chain_id) in manifest
            .layers
            .iter()
            .zip(&config.diff_ids)
            .zip(&chain_ids(&config.diff_ids))
        {
            let Some(name) = self
                .provide(
                    &Layer {
                        blob,
                        diff_id,
                        chain_id,
                        parent: &top,
                    },
                    attempt,
                )
                .await?
            else {
                return Ok(None);
            };
            top = name;
        }
        // It keeps the snapshots from the garbage collector.
        let label = format!("containerd.io/gc.ref.snapshot.{}", self.snapshotter);
        self.containerd
            .set_blob_labels(&manifest.config.digest, [(label, top.clone())].into())
            .await?;
        Ok(Some(top))
    }

    /// Whether a snapshot is there, and has not been found damaged.
    pub async fn is_usable(&self, name: &str) -> Result<bool, Error> {
        Ok(name.is_empty() || self.stat(name).await?.is_some_and(|info| !is_marked(&info)))
    }

    async fn provide(
        &self,
        layer: &Layer<'_>,
        attempt: &mut Attempt<'_>,
    ) -> Result<Option<String>, Error> {
        let _turn = self.turns.acquire(layer.chain_id).await;
        let fits = |info: &Info| info.parent == layer.parent && !is_marked(info);
        let named = self.stat(layer.chain_id).await?;
        let was_damaged = named.as_ref().is_some_and(is_marked);
        let candidates = match named {
            Some(info) if fits(&info) => vec![info],
            _ => self.replacements(layer.chain_id).await?,
        };
        if attempt.is_pull && candidates.iter().any(fits) && !self.is_diff_id_proven(layer).await? {
            // The snapshot may be another tenant's. Extracting fails unless the blob has the same
            // content.
            let Some(extracted) = self.extract(layer, attempt).await? else {
                return Ok(None);
            };
            self.remove(extracted.key).await;
        }
        for info in candidates.into_iter().filter(fits) {
            let is_known = !attempt.is_thorough && self.verified.lock().contains(&info.name);
            if is_known || self.is_whole(&info, layer, attempt).await? {
                return Ok(Some(self.remember(info.name)));
            }
            attempt.has_found_damage = true;
            self.label(
                &info.name,
                [(CHECKSUM.to_owned(), DAMAGED.to_owned())].into(),
            )
            .await?;
        }
        attempt.has_found_damage |= was_damaged;
        let Some(extracted) = self.extract(layer, attempt).await? else {
            return Ok(None);
        };
        let committed = self.commit(&extracted, layer.chain_id, attempt.lease).await;
        if committed.is_err() {
            self.remove(extracted.key).await;
        }
        Ok(Some(self.remember(committed?)))
    }

    async fn is_diff_id_proven(&self, layer: &Layer<'_>) -> Result<bool, Error> {
        let Some(blob) = self.containerd.blob_info(&layer.blob.digest).await? else {
            return Ok(false);
        };
        Ok(blob
            .labels
            .get(UNCOMPRESSED)
            .is_some_and(|found| found == layer.diff_id))
    }

    pub(super) fn forget_checks(&self) {
        self.verified.lock().clear();
    }

    fn remember(&self, name: String) -> String {
        let mut verified = self.verified.lock();
        if verified.len() >= MAX_VERIFIED {
            verified.clear();
        }
        verified.insert(name.clone());
        name
    }

    async fn is_whole(
        &self,
        info: &Info,
        layer: &Layer<'_>,
        attempt: &mut Attempt<'_>,
    ) -> Result<bool, Error> {
        let request = ViewSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: format!("keelson-verify-{}", random_id(8)),
            parent: info.name.clone(),
            labels: HashMap::new(),
        };
        // The view goes with the lease.
        let mounts = match self
            .containerd
            .snapshots()
            .view(self.containerd.leased(request, attempt.lease))
            .await
        {
            Err(status) if status.message().contains("no such file or directory") => {
                return Ok(false);
            }
            viewed => {
                viewed
                    .map_err(failed("viewing snapshot"))?
                    .into_inner()
                    .mounts
            }
        };
        let Some(directory) = tree::directory(&mounts) else {
            return Ok(true);
        };
        let read = directory.clone();
        let found = match blocking(move || Ok(checksums_of_committed(&read))).await? {
            Ok(found) => found,
            Err(Failure::Damaged(_)) => return Ok(false),
            Err(Failure::Inconclusive(error)) => {
                return Err(Error::io("reading", &directory)(error));
            }
        };
        match (info.labels.get(CHECKSUM), info.labels.get(ATTRIBUTES)) {
            (Some(files), _) if *files != found.files => return Ok(false),
            (Some(_), Some(attributes)) => return Ok(*attributes == found.attributes),
            _ => {}
        }
        // Where there is nothing to compare it with, it serves as it did before the upgrade.
        if self
            .containerd
            .blob_info(&layer.blob.digest)
            .await?
            .is_none()
        {
            return Ok(true);
        }
        let fresh = match self.extract(layer, attempt).await {
            Err(error) if error.to_string().contains("no space left on device") => return Ok(true),
            fresh => fresh?,
        };
        // With the right files, a layer whose blob turns out to be damaged still serves.
        let Some(Extracted { key, checksums, .. }) = fresh else {
            return Ok(info.labels.contains_key(CHECKSUM));
        };
        self.remove(key).await;
        if found == checksums {
            sync(Some(directory)).await?;
            self.label(&info.name, labels(&checksums)).await?;
        }
        Ok(found == checksums)
    }

    /// `None` if the blob is missing or damaged.
    async fn extract(
        &self,
        layer: &Layer<'_>,
        attempt: &mut Attempt<'_>,
    ) -> Result<Option<Extracted>, Error> {
        if self
            .containerd
            .blob_info(&layer.blob.digest)
            .await?
            .is_none()
        {
            return Ok(None);
        }
        let key = format!("keelson-extract-{} {}", random_id(8), layer.chain_id);
        let request = PrepareSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: key.clone(),
            parent: layer.parent.to_owned(),
            labels: HashMap::new(),
        };
        let prepared = self
            .containerd
            .snapshots()
            .prepare(self.containerd.leased(request, attempt.lease))
            .await;
        let mounts = prepared
            .map_err(failed("preparing snapshot"))?
            .into_inner()
            .mounts;
        let directory = tree::directory(&mounts);
        let error = match self.apply(layer, mounts, attempt.lease).await {
            Ok(checksums) => {
                return Ok(Some(Extracted {
                    key,
                    directory,
                    checksums,
                }));
            }
            Err(error) => error,
        };
        self.remove(key).await;
        if !self
            .containerd
            .discard_if_damaged(&layer.blob.digest)
            .await?
        {
            return Err(error);
        }
        attempt.has_found_damage = true;
        Ok(None)
    }

    /// Returns the checksums of what was unpacked.
    async fn apply(
        &self,
        layer: &Layer<'_>,
        mounts: Vec<types::Mount>,
        lease: &Lease,
    ) -> Result<Checksums, Error> {
        let diff = types::Descriptor {
            media_type: layer.blob.media_type.clone(),
            digest: layer.blob.digest.clone(),
            size: layer.blob.size,
            annotations: HashMap::new(),
        };
        let directory = tree::directory(&mounts);
        let request = ApplyRequest {
            diff: Some(diff),
            mounts,
            ..ApplyRequest::default()
        };
        let applied = self
            .containerd
            .with_timeout(Some(LAYER_TIMEOUT))
            .diff()
            .apply(self.containerd.leased(request, lease))
            .await;
        let applied = applied
            .map_err(failed("applying layer"))?
            .into_inner()
            .applied
            .unwrap_or_default();
        if applied.digest != layer.diff_id {
            return Err(Error::InvalidSpec(format!(
                "wrong diff id calculated on extraction {:?}",
                applied.digest
            )));
        }
        self.containerd
            .set_blob_labels(
                &layer.blob.digest,
                [(UNCOMPRESSED.to_owned(), applied.digest)].into(),
            )
            .await?;
        let Some(directory) = directory else {
            return Ok(Checksums::default());
        };
        blocking(move || tree::checksums(&directory).map_err(Error::io("reading", &directory)))
            .await
    }

    /// Returns the snapshot's name.
    async fn commit(
        &self,
        extracted: &Extracted,
        chain_id: &str,
        lease: &Lease,
    ) -> Result<String, Error> {
        sync(extracted.directory.clone()).await?;
        let commit_as = async |name: String| {
            let mut labels = labels(&extracted.checksums);
            labels.extend((name != chain_id).then(|| (REPLACES.to_owned(), chain_id.to_owned())));
            let (snapshotter, key) = (self.snapshotter.clone(), extracted.key.clone());
            let request = CommitSnapshotRequest {
                snapshotter,
                name: name.clone(),
                key,
                labels,
            };
            self.containerd
                .with_timeout(Some(LAYER_TIMEOUT))
                .snapshots()
                .commit(self.containerd.leased(request, lease))
                .await
                .map(|_| name)
        };
        match commit_as(chain_id.to_owned()).await {
            Err(status) if status.code() == Code::AlreadyExists => {
                commit_as(format!("{chain_id}-{}", random_id(4))).await
            }
            committed => committed,
        }
        .map_err(failed("committing snapshot"))
    }

    async fn stat(&self, name: &str) -> Result<Option<Info>, Error> {
        let request = StatSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: name.to_owned(),
        };
        let response = self.containerd.snapshots().stat(request).await;
        Ok(missing_is_fine(response, "looking for snapshot")?
            .and_then(|response| response.into_inner().info))
    }

    async fn replacements(&self, chain_id: &str) -> Result<Vec<Info>, Error> {
        let filters = vec![format!("labels.\"{REPLACES}\"=={chain_id:?}")];
        let request = ListSnapshotsRequest {
            snapshotter: self.snapshotter.clone(),
            filters,
        };
        let response = self.containerd.snapshots().list(request).await;
        let (mut stream, mut found) = (
            response.map_err(failed("listing snapshots"))?.into_inner(),
            Vec::new(),
        );
        while let Some(part) = stream
            .message()
            .await
            .map_err(failed("listing snapshots"))?
        {
            found.extend(part.info);
        }
        Ok(found)
    }

    async fn label(&self, name: &str, labels: HashMap<String, String>) -> Result<(), Error> {
        let paths = labels.keys().map(|key| format!("labels.{key}")).collect();
        let request = UpdateSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            info: Some(Info {
                name: name.to_owned(),
                labels,
                ..Info::default()
            }),
            update_mask: Some(prost_types::FieldMask { paths }),
        };
        let updated = self.containerd.snapshots().update(request).await;
        missing_is_fine(updated, "labelling snapshot").map(drop)
    }

    async fn remove(&self, key: String) {
        let request = RemoveSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key,
        };
        // What stays goes with the lease.
        let _ = self.containerd.snapshots().remove(request).await;
    }
}

fn labels(checksums: &Checksums) -> HashMap<String, String> {
    [
        (CHECKSUM.to_owned(), checksums.files.clone()),
        (ATTRIBUTES.to_owned(), checksums.attributes.clone()),
    ]
    .into()
}

fn is_marked(info: &Info) -> bool {
    info.labels
        .get(CHECKSUM)
        .is_some_and(|checksum| checksum == DAMAGED)
}

/// The files of a snapshot that containerd lists cannot be missing.
fn checksums_of_committed(directory: &Path) -> Result<Checksums, Failure<io::Error>> {
    examine(|| match tree::checksums(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        found => found,
    })
}

/// Syncs a directory tree to disk. Without a directory everything is synced, because it is not
/// known where another snapshotter keeps its files.
async fn sync(directory: Option<PathBuf>) -> Result<(), Error> {
    blocking(move || {
        let Some(directory) = directory else {
            nix::unistd::sync();
            return Ok(());
        };
        tree::sync(&directory).map_err(Error::io("syncing", &directory))
    })
    .await
}
