//! Completes the node's copies of pushed images from other nodes, and removes those that it need
//! not hold.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use keelson_process::BoxError;
use keelson_pushed_images::catalog::Content;
use keelson_pushed_images::placement::is_kept_by;
use keelson_pushed_images::protocol::Hold;
use keelson_pushed_images::{Blob, MAX_DOCUMENTS, Scope};
use nodeagent_host::fairness::KeyedSemaphore;
use nodeagent_images::blobs::{Files, Peers};

use super::catalog::Names;

const SWEEP_PERIOD: Duration = Duration::from_secs(60);
/// The blobs of a push are in no catalog yet. It counts as given up when it has sent nothing for
/// this long.
const PUSH_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest time that a request may wait in the queue. By then the API server has stopped
/// waiting, so it does not start a copy on another node beside the running one.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(60);

pub struct Holder {
    pub names: Names,
    pub peers: Arc<Peers>,
    /// Each API server asks for the same copy, and one of the requests makes it.
    turns: KeyedSemaphore,
}

impl Holder {
    pub fn new(names: Names, peers: Arc<Peers>) -> Arc<Holder> {
        Arc::new(Holder {
            names,
            peers,
            turns: KeyedSemaphore::new(1),
        })
    }

    /// Returns the image's size when all of it is on the disk.
    #[keelson_process::boxed]
    pub async fn hold(
        self: Arc<Self>,
        Hold {
            content: Content { scope, top },
            sources,
        }: Hold,
    ) -> io::Result<u64> {
        let key = format!("{}/{}", scope.as_str(), top.digest);
        let _turn = tokio::time::timeout(MAX_QUEUE_TIME, self.turns.acquire(&key)).await?;
        let sources = self.peers.in_order(sources);
        // Each round fetches what the documents of the one before have named.
        for _ in 0..MAX_DOCUMENTS + 2 {
            let top = top.clone();
            let inspect = move |files: &mut Files| {
                files
                    .walk(&top)
                    .and_then(|walk| Ok((walk.bytes(), files.missing(walk.blobs)?)))
            };
            let (bytes, missing) = self.peers.store.with(&scope, inspect).await?;
            if missing.is_empty() {
                return Ok(bytes);
            }
            for blob in &missing {
                self.copy_from_any(&sources, &scope, blob).await?;
            }
        }
        Err(io::Error::other("its disk does not keep what is written"))
    }

    async fn copy_from_any(
        &self,
        sources: &[String],
        scope: &Scope,
        blob: &Blob,
    ) -> io::Result<()> {
        let mut why = format!("the blob {} was not pushed", blob.digest);
        for node in sources {
            match self.copy(node, scope, blob).await {
                Ok(()) => return Ok(()),
                Err(error) => why = format!("cannot copy {} from {node}: {error}", blob.digest),
            }
        }
        Err(io::Error::other(why))
    }

    /// Goes on where an earlier attempt has ended, whichever node that was with.
    async fn copy(&self, node: &str, scope: &Scope, blob: &Blob) -> io::Result<()> {
        let write = |offset, piece: Bytes| {
            let blob = blob.clone();
            self.peers
                .store
                .with(scope, move |files| files.write(&blob, offset, &piece))
        };
        // The first write is empty, which is all that an empty blob gets.
        let mut offset = write(0, Bytes::new()).await?;
        let mut pieces = self.peers.open_pushed(node, scope, blob, offset).await?;
        let mut next = pieces.try_next().await?;
        while let Some(piece) = next {
            let length = piece.len() as u64;
            // Reading ahead lets the source reach the end of a damaged blob, and remove it.
            next = pieces.try_next().await?;
            write(offset, piece).await?;
            offset += length;
        }
        Ok(())
    }

    /// Returns those of the images of which the node has all blobs.
    pub async fn survey(&self, images: Vec<Content>) -> io::Result<Vec<Content>> {
        let mut whole = Vec::new();
        for scope in self.peers.store.scopes().await? {
            let own = Vec::from_iter(images.iter().filter(|image| image.scope == scope).cloned());
            let check = |files: &mut Files| {
                Ok(Vec::from_iter(
                    own.into_iter().filter(|image| files.has_image(&image.top)),
                ))
            };
            whole.extend(self.peers.store.with(&scope, check).await?);
        }
        Ok(whole)
    }

    /// Runs until the future is dropped.
    pub async fn sweep_regularly(&self) {
        loop {
            tokio::time::sleep(SWEEP_PERIOD).await;
            if let Err(error) = self.sweep().await {
                tracing::warn!(%error, "cannot remove the unused blobs of pushed images");
            }
        }
    }

    async fn sweep(&self) -> Result<(), BoxError> {
        let (scopes, began) = (self.peers.store.scopes().await?, std::time::Instant::now());
        if scopes.is_empty() {
            return Ok(());
        }
        // A catalog that was deleted by mistake can be undeleted, so its absence removes nothing.
        let Some(catalog) = self.names.current().await? else {
            return Ok(());
        };
        for scope in scopes {
            let kept = catalog.images.iter().filter(|image| {
                image.content.scope == scope && is_kept_by(image, &self.peers.own_name)
            });
            let kept = Vec::from_iter(kept.map(|image| image.content.top.clone()));
            self.peers
                .store
                .with(&scope, move |files| {
                    files.sweep(&kept, PUSH_TIMEOUT + began.elapsed())
                })
                .await?;
        }
        Ok(())
    }
}
