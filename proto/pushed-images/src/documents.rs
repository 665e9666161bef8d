//! Finds all blobs of an image, for all of its platforms, by reading its indexes and manifests.

use serde::{Deserialize, Serialize};

use crate::names::Digest;

/// The indexes and manifests of one image, and the size of each. They are read into memory.
pub const MAX_DOCUMENTS: usize = 64;
pub const MAX_DOCUMENT_BYTES: u64 = 256 << 10;
pub const MAX_IMAGE_BYTES: u64 = 64 << 30;
const MAX_BLOBS: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Blob {
    pub digest: Digest,
    pub size: u64,
}

impl Blob {
    pub fn of(content: &[u8]) -> Blob {
        Blob {
            digest: Digest::of(content),
            size: content.len() as u64,
        }
    }
}

#[derive(Deserialize)]
struct Document {
    manifests: Option<Vec<Blob>>,
    config: Option<Blob>,
    layers: Option<Vec<Blob>>,
}

/// The caller fetches each document that [`Walk::wanted`] names, and gives it to [`Walk::read`].
#[derive(Default)]
pub struct Walk {
    documents: Vec<Blob>,
    documents_read: usize,
    /// The documents, configs and layers that were found so far, each once.
    pub blobs: Vec<Blob>,
}

impl Walk {
    /// `top` is the image's index or its only manifest.
    pub fn new(top: &Blob) -> Result<Walk, String> {
        let mut walk = Walk::default();
        walk.add_document(top.clone())?;
        Ok(walk)
    }

    pub fn wanted(&self) -> Option<Blob> {
        self.documents.get(self.documents_read).cloned()
    }

    pub fn read(&mut self, content: &[u8]) -> Result<(), String> {
        let wanted = self.wanted().filter(|wanted| *wanted == Blob::of(content));
        let digest = wanted.ok_or("a manifest does not match its digest")?.digest;
        let Document {
            manifests,
            config,
            layers,
        } = serde_json::from_slice(content)
            .map_err(|error| format!("manifest {digest}: {:.200}", error.to_string()))?;
        let manifests = manifests.unwrap_or_default();
        if manifests.is_empty() == config.is_none() {
            return Err(format!(
                "{digest} is neither an index nor the manifest of an image"
            ));
        }
        self.documents_read += 1;
        manifests
            .into_iter()
            .try_for_each(|manifest| self.add_document(manifest))?;
        config
            .into_iter()
            .chain(layers.unwrap_or_default())
            .try_for_each(|blob| self.add(blob))
    }

    pub fn bytes(&self) -> u64 {
        self.blobs.iter().map(|blob| blob.size).sum()
    }

    fn add_document(&mut self, document: Blob) -> Result<(), String> {
        if self.documents.contains(&document) {
            return Ok(());
        }
        if self.documents.len() == MAX_DOCUMENTS || document.size > MAX_DOCUMENT_BYTES {
            return Err(format!(
                "an image may have {MAX_DOCUMENTS} manifests of {} KiB",
                MAX_DOCUMENT_BYTES >> 10
            ));
        }
        self.documents.push(document.clone());
        self.add(document)
    }

    fn add(&mut self, blob: Blob) -> Result<(), String> {
        if self.blobs.contains(&blob) {
            return Ok(());
        }
        if self.blobs.len() == MAX_BLOBS || blob.size > MAX_IMAGE_BYTES - self.bytes() {
            return Err(format!(
                "an image may have {MAX_BLOBS} blobs and {} GiB",
                MAX_IMAGE_BYTES >> 30
            ));
        }
        self.blobs.push(blob);
        Ok(())
    }
}
