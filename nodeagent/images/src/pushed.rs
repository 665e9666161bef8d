//! Pushed images in containerd, where all namespaces share one store. Two rules keep the image of a
//! namespace from the others:
//!
//! - Its record has a name of its own, which no pod may write. So it neither is found by others nor
//!   hides an image of theirs.
//! - Its blobs have the label [`PRIVATE`]. A pull from a registry uses such a blob only after the
//!   registry has sent the same bytes.

use std::collections::HashMap;
use std::sync::Arc;

use futures::TryStreamExt as _;
use keelson_pushed_images::catalog::Content;
use keelson_pushed_images::{Blob, Digest, Scope, Walk};
use nodeagent_containerd::content::{self, Labels, PRIVATE};
use nodeagent_containerd::{Containerd, Lease};
use parking_lot::Mutex;

use crate::blobs::{Peers, Pieces};

const PREFIX: &str = "pushed.keelson.invalid/";

/// Returns the name of the image's record, which is also its ID in a pod's status.
pub fn local_name(content: &Content) -> String {
    format!("{PREFIX}{}@{}", content.scope.as_str(), content.top.digest)
}

pub fn is_local_name(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// The nodes that have one pushed image, for one pull.
pub struct Holders<'a> {
    peers: &'a Arc<Peers>,
    scope: &'a Scope,
    /// A node that has failed moves to the end.
    nodes: Mutex<Vec<String>>,
    documents: HashMap<String, Vec<u8>>,
    /// The blobs that were verified at the push. The runtime reads JSON more leniently, and must
    /// not come to others.
    blobs: Vec<Blob>,
}

impl<'a> Holders<'a> {
    /// Fetches the image's indexes and manifests.
    pub async fn open(
        peers: &'a Arc<Peers>,
        image: &'a keelson_pushed_images::Image,
    ) -> Result<Holders<'a>, String> {
        let (scope, nodes) = (
            &image.content.scope,
            Mutex::new(peers.in_order(image.holders.clone())),
        );
        let mut holders = Holders {
            peers,
            scope,
            nodes,
            documents: HashMap::new(),
            blobs: Vec::new(),
        };
        let mut walk = Walk::new(&image.content.top)?;
        while let Some(blob) = &walk.wanted() {
            let read = |pieces: Pieces| async move {
                let document = pieces
                    .try_collect::<Vec<_>>()
                    .await
                    .map_err(|error| error.to_string())?
                    .concat();
                if Digest::of(&document) == blob.digest {
                    Ok(document)
                } else {
                    Err("its copy is damaged".to_owned())
                }
            };
            let document = holders.first(blob, read).await?;
            walk.read(&document)?;
            holders.documents.insert(blob.digest.to_string(), document);
        }
        Ok(Holders {
            blobs: walk.blobs,
            ..holders
        })
    }

    pub fn document(&self, digest: &str) -> Result<Vec<u8>, String> {
        self.documents
            .get(digest)
            .cloned()
            .ok_or_else(|| format!("the manifest {digest:.80} was not pushed"))
    }

    pub fn blob(&self, digest: &str) -> Result<&Blob, String> {
        let found = self
            .blobs
            .iter()
            .find(|blob| blob.digest.as_str() == digest);
        found.ok_or_else(|| format!("the blob {digest:.80} was not pushed"))
    }

    pub async fn fetch(
        &self,
        containerd: &Containerd,
        digest: &str,
        lease: &Lease,
    ) -> Result<(), String> {
        let blob = self.blob(digest)?;
        let write = |pieces| async move {
            let labels = Labels::from_iter(
                (!self.scope.is_cluster()).then(|| (PRIVATE.to_owned(), "true".to_owned())),
            );
            let target = content::Blob {
                digest,
                size: blob.size as i64,
                labels,
            };
            containerd
                .write_blob_stream(target, pieces, lease)
                .await
                .map_err(|error| error.to_string())
        };
        self.first(blob, write).await
    }

    async fn first<T, Taking: Future<Output = Result<T, String>>>(
        &self,
        blob: &Blob,
        take: impl Fn(Pieces) -> Taking,
    ) -> Result<T, String> {
        let nodes = self.nodes.lock().clone();
        let mut failures = format!("no node gives the blob {} of the pushed image", blob.digest);
        for node in nodes {
            let outcome = match self.peers.open_pushed(&node, self.scope, blob, 0).await {
                Ok(pieces) => take(pieces).await,
                Err(error) => Err(error.to_string()),
            };
            let Err(why) = outcome else { return outcome };
            failures += &format!("; {node}: {why}");
            self.nodes.lock().sort_by_key(|other| *other == node);
        }
        Err(failures)
    }
}
