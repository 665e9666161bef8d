//! Images that are here: what a reference stands for, and the snapshot and settings that containers
//! start from.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use containerd_client::services::v1::{
    CreateImageRequest, DeleteImageRequest, GetImageRequest, Image as Record, ListImagesRequest,
    UpdateImageRequest,
};
use containerd_client::types::Descriptor as Target;
use nodeagent_containerd::content::has_digest;
use nodeagent_containerd::{Containerd, Error, failed, missing_is_fine};
use nodeagent_host::damage::Damage;
use nodeagent_host::fairness::KeyedSemaphore;
use oci_client::Reference;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Code;

use super::documents::{Config, Execution, Manifest, Search};
use super::unpack::{Attempt, Layers};
use super::{access, reference};
use crate::registries::RegistryAuth;
use crate::{Image, Registries};

/// Bound of the cache of understood images; each is a few hundred bytes.
const CACHE_LIMIT: usize = 512;
/// An image whose settings take more bytes is read anew each time.
const CACHED_WEIGHT: usize = 64 << 10;
/// The image that is made here and never pulled.
pub const PAUSE: &str = "keelson.dev/pause:1";
/// An image with this label is not removed when the disk fills up.
const PINNED: &str = "io.cri-containerd.pinned";

pub struct Images {
    pub(super) containerd: Containerd,
    pub(super) layers: Layers,
    pub damage: Damage,
    /// Where the snapshotter keeps its files, once containerd has said so.
    pub directory: OnceLock<PathBuf>,
    pub(super) registries: Registries,
    pub peers: OnceLock<Arc<crate::blobs::Peers>>,
    pub(super) pulls: Semaphore,
    pub(super) pulls_by_registry: KeyedSemaphore,
    /// Ensures that only one of the callers that want the same image downloads it.
    pub(super) turns: KeyedSemaphore,
    /// The images that this agent has found intact, keyed by the digest that their reference
    /// resolves to.
    verified: Mutex<HashMap<String, Verified>>,
    /// Image summaries for listings, keyed by digest like `verified`. Content never changes, so
    /// neither does its summary.
    summaries: Mutex<HashMap<String, Summary>>,
}

struct Verified {
    unpacked: Arc<Unpacked>,
    /// When the record of each name was created. Whoever removes an image and loads it again
    /// expects it to be checked again.
    created: HashMap<String, Option<prost_types::Timestamp>>,
}

#[derive(Clone)]
struct Summary {
    config_digest: String,
    size: u64,
}

pub(super) enum Documents {
    Whole(Box<(Manifest, Config)>),
    /// This one is missing, or does not match its digest.
    Damaged(String),
    OtherPlatform,
}

/// An image of this machine's platform, unpacked.
#[derive(Debug)]
pub struct Unpacked {
    pub config_digest: String,
    /// The snapshot that its layers add up to; empty for an image without layers.
    pub chain_id: String,
    pub execution: Execution,
    pub size: u64,
}

impl Unpacked {
    pub(super) fn new(manifest: &Manifest, config: Config, top: String) -> Arc<Unpacked> {
        let Summary {
            config_digest,
            size,
        } = Summary::of(manifest);
        Arc::new(Unpacked {
            config_digest,
            chain_id: top,
            execution: config.execution,
            size,
        })
    }

    pub(super) fn describe(&self, reference: &Reference, digest: &str) -> Image {
        Summary {
            config_digest: self.config_digest.clone(),
            size: self.size,
        }
        .describe(reference, digest)
    }
}

impl Images {
    pub fn new(
        containerd: Containerd,
        snapshotter: String,
        registries: Registries,
        parallel_pulls: usize,
    ) -> Self {
        Images {
            layers: Layers::new(containerd.clone(), snapshotter),
            damage: Damage::default(),
            directory: OnceLock::new(),
            containerd,
            registries,
            peers: OnceLock::new(),
            pulls: Semaphore::new(parallel_pulls.max(1)),
            pulls_by_registry: KeyedSemaphore::new(parallel_pulls.max(1)),
            turns: KeyedSemaphore::new(1),
            verified: Mutex::default(),
            summaries: Mutex::default(),
        }
    }

    /// Present and ready to run, or `None`.
    #[keelson_process::boxed]
    pub async fn find(&self, text: &str) -> Result<Option<(Image, Arc<Unpacked>)>, Error> {
        let reference = reference::parse(text)?;
        let name = reference::name(&reference);
        let Some(record) = self.record(&name).await? else {
            self.damage.forget_image(&name);
            return Ok(None);
        };
        let unpacked = self.understand(&record, &name).await?;
        Ok(unpacked.map(|unpacked| (unpacked.describe(&reference, digest_of(&record)), unpacked)))
    }

    /// Whether who has these credentials may use an image that is here.
    #[keelson_process::boxed]
    pub async fn is_open_to(&self, text: &str, auths: &[RegistryAuth]) -> Result<bool, Error> {
        let record = self
            .record(&reference::name(&reference::parse(text)?))
            .await?;
        Ok(record.is_none_or(|record| access::is_open_to(&record.labels, auths)))
    }

    /// Gives the image that `text` names the name `image_id` too, so that it stays when its tag
    /// moves. A pull does that by itself, but an import does not. Does nothing if the tag has moved
    /// already.
    #[keelson_process::boxed]
    pub async fn keep_by_id(&self, text: &str, image_id: &str) -> Result<(), Error> {
        if self.record(image_id).await?.is_some() {
            return Ok(());
        }
        let record = self
            .record(&reference::name(&reference::parse(text)?))
            .await?;
        let Some(Record {
            target: Some(target),
            mut labels,
            ..
        }) = record
        else {
            return Ok(());
        };
        // Otherwise each version of an imported image would stay for ever.
        labels.remove(PINNED);
        if image_id.ends_with(&target.digest) {
            self.set_record(image_id, &target, labels).await
        } else {
            Ok(())
        }
    }

    pub(super) async fn record(&self, name: &str) -> Result<Option<Record>, Error> {
        let request = GetImageRequest {
            name: name.to_string(),
        };
        let response = missing_is_fine(
            self.containerd.images().get(request).await,
            "looking for image",
        )?;
        Ok(response.and_then(|response| response.into_inner().image))
    }

    /// Checks the image of a record, and unpacks the layers that are damaged or were only imported.
    /// `None` where something of it is missing, so that it has to be pulled. Damage is reported
    /// under `name`.
    pub(super) async fn understand(
        &self,
        record: &Record,
        name: &str,
    ) -> Result<Option<Arc<Unpacked>>, Error> {
        let digest = digest_of(record);
        let _turn = self.turns.acquire(digest).await;
        let (known, is_new_record) =
            self.verified
                .lock()
                .get_mut(digest)
                .map_or((None, false), |verified| {
                    let created = *verified
                        .created
                        .entry(record.name.clone())
                        .or_insert(record.created_at);
                    (
                        Some(verified.unpacked.clone()),
                        created != record.created_at,
                    )
                });
        if let Some(known) = known.filter(|_| !is_new_record)
            && self.layers.is_usable(&known.chain_id).await?
        {
            self.damage.forget_image(name);
            return Ok(Some(known));
        }
        let (manifest, config) = match self.documents(digest).await? {
            Documents::Whole(documents) => *documents,
            Documents::OtherPlatform => return Ok(None),
            Documents::Damaged(document) => {
                self.containerd.discard_if_damaged(&document).await?;
                self.damage.image_unusable(name);
                return Ok(None);
            }
        };
        let lease = self.containerd.lease("unpack").await?;
        let mut attempt = Attempt {
            lease: &lease,
            is_thorough: is_new_record,
            has_found_damage: false,
            is_pull: false,
        };
        let top = self.unpack(&manifest, &config, &mut attempt).await;
        let has_found_damage = attempt.has_found_damage;
        self.containerd.release(lease).await;
        let Some(top) = top? else {
            self.damage.image_unusable(name);
            return Ok(None);
        };
        if has_found_damage {
            self.damage.image_repaired(name);
        }
        self.damage.forget_image(name);
        let unpacked = Unpacked::new(&manifest, config, top);
        self.remember(digest, &unpacked, Some(record));
        Ok(Some(unpacked))
    }

    /// Where it cannot be repaired from its blobs, all that are damaged are removed, so that one
    /// pull or import is enough.
    pub(super) async fn unpack(
        &self,
        manifest: &Manifest,
        config: &Config,
        attempt: &mut Attempt<'_>,
    ) -> Result<Option<String>, Error> {
        let top = self.layers.unpack(manifest, config, attempt).await?;
        for layer in manifest
            .layers
            .iter()
            .filter(|_| top.is_none() && attempt.has_found_damage)
        {
            self.containerd.discard_if_damaged(&layer.digest).await?;
        }
        Ok(top)
    }

    /// Each image is checked again before its next container.
    pub fn forget_checks(&self) {
        self.verified.lock().clear();
        self.layers.forget_checks();
    }

    pub(super) fn was_verified(&self, digest: &str) -> bool {
        self.verified.lock().contains_key(digest)
    }

    pub(super) fn remember(&self, digest: &str, unpacked: &Arc<Unpacked>, record: Option<&Record>) {
        let mut verified = self.verified.lock();
        if verified.len() >= CACHE_LIMIT {
            verified.clear();
        }
        if unpacked.execution.weight() <= CACHED_WEIGHT {
            let created = record
                .map(|record| (record.name.clone(), record.created_at))
                .into_iter()
                .collect();
            verified.insert(
                digest.to_owned(),
                Verified {
                    unpacked: unpacked.clone(),
                    created,
                },
            );
        }
    }

    pub(super) async fn documents(&self, digest: &str) -> Result<Documents, Error> {
        let mut search = Search::new(digest);
        let manifest = loop {
            let Some(next) = search.next_digest() else {
                return Ok(Documents::OtherPlatform);
            };
            match self.containerd.read_document(&next).await? {
                Some(document) if has_digest(&document, &next) => {
                    if let Some(manifest) = search.read(next, document)? {
                        break manifest;
                    }
                }
                // An index lists more than was imported of it.
                None if next != digest => {}
                _ => return Ok(Documents::Damaged(next)),
            }
        };
        let digest = manifest.config.digest.clone();
        match self
            .containerd
            .read_document(&digest)
            .await?
            .filter(|config| has_digest(config, &digest))
        {
            Some(config) => Ok(Documents::Whole(Box::new((
                manifest,
                Config::parse(&digest, &config)?,
            )))),
            None => Ok(Documents::Damaged(digest)),
        }
    }

    /// Reads no layer, so that the node's heartbeat does not wait for one.
    async fn summary(&self, digest: &str) -> Option<Summary> {
        if let Some(known) = self.summaries.lock().get(digest) {
            return Some(known.clone());
        }
        let Ok(Documents::Whole(documents)) = self.documents(digest).await else {
            return None;
        };
        let mut summaries = self.summaries.lock();
        if summaries.len() >= CACHE_LIMIT {
            summaries.clear();
        }
        Some(
            summaries
                .entry(digest.to_owned())
                .or_insert(Summary::of(&documents.0))
                .clone(),
        )
    }

    /// Lets `name` stand for `target`, whatever it stood for before.
    pub(super) async fn set_record(
        &self,
        name: &str,
        target: &Target,
        labels: HashMap<String, String>,
    ) -> Result<(), Error> {
        let record = Record {
            name: name.to_string(),
            target: Some(target.clone()),
            labels,
            ..Record::default()
        };
        let create = CreateImageRequest {
            image: Some(record.clone()),
            ..CreateImageRequest::default()
        };
        match self.containerd.images().create(create).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::AlreadyExists => {
                let mask = prost_types::FieldMask {
                    paths: vec!["target".into(), "labels".into()],
                };
                let update = UpdateImageRequest {
                    image: Some(record),
                    update_mask: Some(mask),
                    ..UpdateImageRequest::default()
                };
                self.containerd
                    .images()
                    .update(update)
                    .await
                    .map_err(failed("updating image"))?;
                Ok(())
            }
            Err(status) => Err(failed("creating image")(status)),
        }
    }

    /// One entry for each image, with all its names.
    #[keelson_process::boxed]
    pub async fn list(&self) -> Result<Vec<Image>, Error> {
        let request = ListImagesRequest {
            filters: Vec::new(),
        };
        let response = self
            .containerd
            .images()
            .list(request)
            .await
            .map_err(failed("listing images"))?;
        let mut images: BTreeMap<String, Image> = BTreeMap::new();
        for record in response.into_inner().images {
            let target = record.target.unwrap_or_default();
            let Ok(reference) = reference::parse(&record.name) else {
                continue;
            };
            if record.name == PAUSE {
                continue;
            }
            // An image of another platform, or one half pulled by somebody else, is nothing that a
            // pod can use.
            let Some(summary) = self.summary(&target.digest).await else {
                continue;
            };
            let image = images
                .entry(summary.config_digest.clone())
                .or_insert_with(|| summary.describe(&reference, &target.digest));
            image.is_pinned |= record.labels.contains_key(PINNED);
            for name in [
                format!("{}@{}", reference::repository(&reference), target.digest),
                record.name,
            ] {
                if !image.names.contains(&name) {
                    image.names.push(name);
                }
            }
        }
        Ok(images.into_values().collect())
    }

    /// Removes an image, given any of its names. All names of the same content are removed.
    #[keelson_process::boxed]
    pub async fn remove(&self, text: &str) -> Result<(), Error> {
        let Some(named) = self
            .record(&reference::name(&reference::parse(text)?))
            .await?
        else {
            return Ok(());
        };
        let request = ListImagesRequest {
            filters: Vec::new(),
        };
        let response = self
            .containerd
            .images()
            .list(request)
            .await
            .map_err(failed("listing images"))?;
        for record in response.into_inner().images {
            if digest_of(&record) == digest_of(&named) {
                self.damage.forget_image(&record.name);
                // With its content gone from the disk when this returns.
                let request = DeleteImageRequest {
                    name: record.name,
                    sync: true,
                    ..DeleteImageRequest::default()
                };
                missing_is_fine(
                    self.containerd.images().delete(request).await,
                    "removing image",
                )?;
            }
        }
        Ok(())
    }
}

fn digest_of(record: &Record) -> &str {
    record.target.as_ref().map_or("", |target| &target.digest)
}

impl Summary {
    fn of(manifest: &Manifest) -> Summary {
        let blobs = [&manifest.config].into_iter().chain(&manifest.layers);
        let size = blobs.fold(0, |sum: u64, blob| {
            sum.saturating_add(blob.size.max(0) as u64)
        });
        Summary {
            config_digest: manifest.config.digest.clone(),
            size,
        }
    }

    fn describe(&self, reference: &Reference, digest: &str) -> Image {
        let name = reference::name(reference);
        let image_id = format!("{}@{digest}", reference::repository(reference));
        let mut names = vec![image_id.clone()];
        if name != image_id {
            names.push(name.clone());
        }
        Image {
            reference: name,
            image_id,
            digest: digest.to_string(),
            config_digest: self.config_digest.clone(),
            names,
            size: self.size,
            is_pinned: false,
        }
    }
}
