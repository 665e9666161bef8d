//! The blobs of one pull from a registry.
//!
//! All tenants share one content store, and anybody can write a digest into a manifest. So a blob
//! that came with credentials has its registry in the label [`PRIVATE`]. Another pull may use it
//! once that registry confirms the access, or another one sends the same bytes.

use std::io;

use futures::TryStreamExt as _;
use nodeagent_containerd::content::{Blob, Labels, PRIVATE, WriteError};
use nodeagent_containerd::{Containerd, Lease};

use super::documents::Descriptor;
use super::failure::Failure;
use super::remote::{RegistryError, Remote};
use super::sharing::Neighbor;
use crate::blobs::Pieces;

pub struct Download<'a> {
    pub containerd: &'a Containerd,
    pub lease: &'a Lease,
    pub remote: Remote,
    pub neighbor: Neighbor,
    pub registry: &'a str,
    pub is_anonymous: bool,
}

impl Download<'_> {
    /// Returns when the blob is in the content store and this pull may use it.
    pub async fn fetch(&self, blob: &Descriptor, is_layer: bool) -> Result<(), Failure> {
        let mut owner = self.containerd.blob_owner(&blob.digest).await?;
        let is_new = owner.is_none();
        if is_new {
            self.write(blob, is_layer).await?;
            // containerd accepts any bytes for a blob that another pull has stored meanwhile.
            owner = self.containerd.blob_owner(&blob.digest).await?;
        }
        match owner.as_deref() {
            Some("") => return Ok(()),
            Some(owner)
                if owner == self.registry && (is_new || self.remote.has_blob(blob).await) => {}
            _ => self.compare(blob).await?,
        }
        if owner.as_deref() != Some(self.owner()) {
            self.containerd
                .set_blob_labels(&blob.digest, self.labels())
                .await?;
        }
        Ok(())
    }

    fn owner(&self) -> &str {
        if self.is_anonymous { "" } else { self.registry }
    }

    fn labels(&self) -> Labels {
        [(PRIVATE.to_owned(), self.owner().to_owned())].into()
    }

    /// Asks another node for a layer before the registry.
    async fn write(&self, blob: &Descriptor, is_layer: bool) -> Result<(), Failure> {
        let target = || Blob {
            digest: &blob.digest,
            size: blob.size,
            labels: self.labels(),
        };
        if is_layer
            && self
                .neighbor
                .try_fetch(self.containerd, target(), self.lease)
                .await
        {
            return Ok(());
        }
        match self
            .containerd
            .write_blob_stream(target(), self.open(blob).await?, self.lease)
            .await
        {
            Ok(()) => Ok(()),
            Err(WriteError::Store(error)) => Err(Failure::Node(error)),
            Err(WriteError::Source(error)) => Err(unreadable(blob, &error)),
        }
    }

    /// Fails unless the registry sends bytes that have the blob's digest.
    async fn compare(&self, blob: &Descriptor) -> Result<(), Failure> {
        let (mut pieces, mut hasher) = (
            self.open(blob).await?,
            keelson_pushed_images::Hasher::default(),
        );
        while let Some(piece) = pieces
            .try_next()
            .await
            .map_err(|error| unreadable(blob, &error))?
        {
            hasher.update(&piece);
        }
        if hasher.finish().as_str() != blob.digest {
            return Err(unreadable(
                blob,
                &io::Error::other("its content has another digest"),
            ));
        }
        Ok(())
    }

    async fn open(&self, blob: &Descriptor) -> Result<Pieces, Failure> {
        self.remote.blob(blob).await.map_err(|mut failure| {
            failure
                .notes
                .push(format!("while fetching {}", blob.digest));
            Failure::Registry(failure)
        })
    }
}

fn unreadable(blob: &Descriptor, error: &io::Error) -> Failure {
    Failure::Registry(
        RegistryError::Unavailable(format!("reading {}: {error}", blob.digest)).into(),
    )
}
