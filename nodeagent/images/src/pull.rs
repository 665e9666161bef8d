//! Pulling: manifest, config and layers into containerd's content store, then unpacked.
//!
//! Layers that are here already are not fetched again; the others are fetched side by side, and
//! then applied. All under one lease, so that nothing of a half pulled image is collected, and all
//! of it is when the pull fails for good. The image gets its name when all of it is on the disk.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use containerd_client::types::Descriptor as Target;
use futures::stream::{self, TryStreamExt as _};
use nodeagent_containerd::content::{Blob, DOCUMENT_LIMIT, Labels};
use nodeagent_containerd::{Error, Lease};
use oci_client::Reference;

use super::documents::{Config, Descriptor, Manifest, Search};
use super::download::Download;
use super::failure::Failure;
use super::pushed::{self, Holders};
use super::remote::{RegistryError, Remote};
use super::sharing::Neighbor;
use super::store::Images;
use super::unpack::Attempt;
use super::{Unpacked, access, reference};
use crate::Image;
use crate::blobs::Peers;
use crate::registries::RegistryAuth;

/// Layers of one image fetched at once.
const PARALLEL_LAYERS: usize = 3;
/// How long a pull waits for a node-wide slot before it proceeds without one. Any pod can name a
/// slow registry, which must not block pulls from the others.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(15);

/// Where the documents and blobs of one pull come from.
enum Source<'a> {
    Registry(&'a Download<'a>),
    Pushed(Holders<'a>),
}

impl Images {
    /// Pulls and unpacks the image with the reference `text`. Tries the credentials in `auths` in
    /// order, or pulls anonymously if there are none.
    #[keelson_process::boxed]
    pub async fn pull(
        &self,
        text: &str,
        auths: &[RegistryAuth],
    ) -> Result<(Image, Arc<Unpacked>), Error> {
        let reference = reference::parse(text)?;
        // A second pull of the same image waits here, and then only asks the registry whether the
        // digest has changed.
        let _turn = self.turns.acquire(&reference::name(&reference)).await;
        let _of_registry = self.pulls_by_registry.acquire(reference.registry()).await;
        let _of_node = tokio::time::timeout(MAX_QUEUE_TIME, self.pulls.acquire()).await;
        let lease = self.containerd.lease("pull").await?;
        let outcome = self.pull_leased(&reference, auths, &lease).await;
        self.containerd.release(lease).await;
        outcome.map_err(|failure| failure.into_error(&reference::name(&reference)))
    }

    /// Pulls and unpacks a pushed image, under its [local name](pushed::local_name).
    #[keelson_process::boxed]
    pub async fn pull_pushed(
        &self,
        peers: &Arc<Peers>,
        image: &keelson_pushed_images::Image,
    ) -> Result<Image, Error> {
        let name = pushed::local_name(&image.content);
        let (reference, _turn) = (reference::parse(&name)?, self.turns.acquire(&name).await);
        if let Some((present, _)) = self.find(&name).await? {
            return Ok(present);
        }
        let _of_node = tokio::time::timeout(MAX_QUEUE_TIME, self.pulls.acquire()).await;
        let holders = Holders::open(peers, image).await;
        let source =
            Source::Pushed(holders.map_err(|why| Failure::Holders(why).into_error(&image.name))?);
        // No pod has these credentials, so an agent of an earlier release does not give the image
        // away either.
        let nobody = RegistryAuth::Bearer {
            token: nodeagent_containerd::random_id(16),
        };
        let lease = self.containerd.lease("pull").await?;
        let outcome = self
            .fetch_image(
                &source,
                &reference,
                image.content.top.digest.to_string(),
                &nobody,
                &lease,
            )
            .await;
        self.containerd.release(lease).await;
        Ok(outcome
            .map_err(|failure| failure.into_error(&image.name))?
            .0)
    }

    /// Asks the registry which digest the tag of the reference `text` points to. Returns `None` on
    /// any error.
    #[keelson_process::boxed]
    pub async fn current_digest(&self, text: &str, auths: &[RegistryAuth]) -> Option<String> {
        let reference = reference::parse(text).ok()?;
        let remote = Remote::new(
            reference.registry(),
            reference.repository(),
            auths,
            &self.registries,
        )
        .await;
        remote
            .resolve(reference.tag().unwrap_or("latest"))
            .await
            .ok()
            .map(|(digest, _)| digest)
    }

    /// Resolves, fetches, unpacks and names an image, while `lease` protects its content from
    /// containerd's garbage collector.
    async fn pull_leased(
        &self,
        reference: &Reference,
        auths: &[RegistryAuth],
        lease: &Lease,
    ) -> Result<(Image, Arc<Unpacked>), Failure> {
        let remote = Remote::new(
            reference.registry(),
            reference.repository(),
            auths,
            &self.registries,
        )
        .await;
        let (digest, auth) = remote
            .resolve(reference.digest().or(reference.tag()).unwrap_or("latest"))
            .await?;
        let auth = &auth;
        if let Some(present) = self.reuse_if_present(reference, &digest, auth).await? {
            return Ok(present);
        }
        let neighbor = Neighbor::new(
            self.peers.get().cloned(),
            format!("{}@{digest}", reference::repository(reference)),
        );
        let download = Download {
            containerd: &self.containerd,
            lease,
            remote,
            neighbor,
            registry: reference.registry(),
            is_anonymous: matches!(auth, RegistryAuth::Anonymous),
        };
        self.fetch_image(&Source::Registry(&download), reference, digest, auth, lease)
            .await
    }

    /// Fetches and unpacks the image with this digest, and records `reference` as its name.
    async fn fetch_image(
        &self,
        source: &Source<'_>,
        reference: &Reference,
        digest: String,
        auth: &RegistryAuth,
        lease: &Lease,
    ) -> Result<(Image, Arc<Unpacked>), Failure> {
        let mut search = Search::new(&digest);
        let manifest = loop {
            let Some(next) = search.next_digest() else {
                let why = "no match for platform in manifest: not found".to_owned();
                return Err(Failure::Registry(RegistryError::Other(why).into()));
            };
            let document = match source {
                Source::Registry(download) => download.remote.manifest(&next).await?,
                Source::Pushed(holders) => holders.document(&next).map_err(Failure::Holders)?,
            };
            if let Some(manifest) = search.read(next, document)? {
                break manifest;
            }
        };
        if let Source::Pushed(holders) = source {
            for blob in manifest.layers.iter().chain([&manifest.config]) {
                holders.blob(&blob.digest).map_err(Failure::Holders)?;
            }
        }
        // From the manifest up: each index points to the document below it, and the top one is the
        // image.
        let (mut labels, mut target) = (references(&manifest), Target::default());
        for document in search.chain.into_iter().rev() {
            self.store_document(&document.digest, &document.content, labels, lease)
                .await?;
            labels = [(
                "containerd.io/gc.ref.content.m.0".to_owned(),
                document.digest.clone(),
            )]
            .into();
            target = Target {
                media_type: document.parsed.media_type().to_owned(),
                digest: document.digest,
                size: document.content.len() as i64,
                annotations: HashMap::new(),
            };
        }
        let name = reference::name(reference);
        // An image that was on this node before may have been removed because it is damaged.
        let mut attempt = Attempt {
            lease,
            is_thorough: self.was_verified(&digest),
            has_found_damage: false,
            is_pull: true,
        };
        let unpacked = self
            .fetch_and_unpack(source, &manifest, &mut attempt)
            .await?;
        self.containerd.sync_blobs().await?;

        self.record_names(reference, &target, auth).await?;
        tracing::info!(
            image = name,
            digest,
            config = unpacked.config_digest,
            "image pulled"
        );
        if attempt.has_found_damage && !self.damage.has_image(&name) {
            self.damage.image_repaired(&name);
        }
        self.damage.forget_image(&name);
        self.remember(&digest, &unpacked, None);
        Ok((unpacked.describe(reference, &digest), unpacked))
    }

    /// Returns the image with this digest if the node already has a usable copy, and records
    /// `reference` as its name. `None` means that it must be fetched.
    async fn reuse_if_present(
        &self,
        reference: &Reference,
        digest: &str,
        auth: &RegistryAuth,
    ) -> Result<Option<(Image, Arc<Unpacked>)>, Failure> {
        let by_digest = format!("{}@{digest}", reference::repository(reference));
        let Some(record) = self.record(&by_digest).await? else {
            return Ok(None);
        };
        let Some(unpacked) = self
            .understand(&record, &reference::name(reference))
            .await?
        else {
            return Ok(None);
        };
        self.record_names(reference, &record.target.unwrap_or_default(), auth)
            .await?;
        Ok(Some((unpacked.describe(reference, digest), unpacked)))
    }

    /// Writes containerd's image records for the tag and for the digest, and notes in their labels
    /// which credentials gave access.
    async fn record_names(
        &self,
        reference: &Reference,
        target: &Target,
        auth: &RegistryAuth,
    ) -> Result<(), Error> {
        let by_digest = format!("{}@{}", reference::repository(reference), target.digest);
        let known = self
            .record(&by_digest)
            .await?
            .map(|record| record.labels)
            .unwrap_or_default();
        let labels = access::given_to(&known, auth);
        self.set_record(&by_digest, target, labels.clone()).await?;
        let name = reference::name(reference);
        if name != by_digest {
            self.set_record(&name, target, labels).await?;
        }
        Ok(())
    }

    /// Fetches an image's config and missing layers, and unpacks them into snapshots. Damaged blobs
    /// are fetched again.
    async fn fetch_and_unpack(
        &self,
        source: &Source<'_>,
        manifest: &Manifest,
        attempt: &mut Attempt<'_>,
    ) -> Result<Arc<Unpacked>, Failure> {
        if manifest.config.size > DOCUMENT_LIMIT as i64 {
            return Err(Error::InvalidSpec(format!(
                "the image's config is larger than {DOCUMENT_LIMIT} bytes"
            ))
            .into());
        }
        attempt.has_found_damage |= self
            .containerd
            .discard_if_damaged(&manifest.config.digest)
            .await?;
        self.fetch(source, &manifest.config, false, attempt.lease)
            .await?;
        let digest = &manifest.config.digest;
        let missing = || Error::InvalidSpec(format!("config {digest} went away"));
        let document = self
            .containerd
            .read_document(digest)
            .await?
            .ok_or_else(missing)?;
        let config = Config::parse(digest, &document)?;
        // The first round may find that a blob which was here already is damaged.
        for _ in 0..2 {
            stream::iter(manifest.layers.iter().map(Ok))
                .try_for_each_concurrent(PARALLEL_LAYERS, |layer| {
                    self.fetch(source, layer, true, attempt.lease)
                })
                .await?;
            if let Some(top) = self.unpack(manifest, &config, attempt).await? {
                return Ok(Unpacked::new(manifest, config, top));
            }
            attempt.is_thorough = false;
        }
        Err(Error::InvalidSpec(
            "a layer is damaged each time that it is read back: check the node's disk".into(),
        )
        .into())
    }

    /// Puts a blob into containerd's content store unless it is already there.
    async fn fetch(
        &self,
        source: &Source<'_>,
        blob: &Descriptor,
        is_layer: bool,
        lease: &Lease,
    ) -> Result<(), Failure> {
        match source {
            Source::Registry(download) => download.fetch(blob, is_layer).await,
            Source::Pushed(_) if self.containerd.blob_info(&blob.digest).await?.is_some() => Ok(()),
            Source::Pushed(holders) => holders
                .fetch(&self.containerd, &blob.digest, lease)
                .await
                .map_err(Failure::Holders),
        }
    }

    /// Writes a manifest or an index into the content store, and sets its labels.
    async fn store_document(
        &self,
        digest: &str,
        document: &[u8],
        labels: Labels,
        lease: &Lease,
    ) -> Result<(), Error> {
        let blob = Blob {
            digest,
            size: document.len() as i64,
            labels: labels.clone(),
        };
        self.containerd
            .write_blob(blob, document.to_vec(), lease)
            .await?;
        // A blob that already existed still has its old labels.
        self.containerd.set_blob_labels(digest, labels).await
    }
}

/// Returns the labels by which a manifest protects its config and layers from containerd's garbage
/// collector.
pub(super) fn references(manifest: &Manifest) -> Labels {
    let mut labels = Labels::new();
    labels.insert(
        "containerd.io/gc.ref.content.config".into(),
        manifest.config.digest.clone(),
    );
    for (index, layer) in manifest.layers.iter().enumerate() {
        labels.insert(
            format!("containerd.io/gc.ref.content.l.{index}"),
            layer.digest.clone(),
        );
    }
    labels
}
