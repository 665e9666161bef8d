//! The pushed images in a backup with volumes. They are read through the API server, and a restore
//! pushes them again.
//!
//! Blobs never change, so the backups of a series share them without a restic repository.
//! `blobs/NAME/NUMBER` are a blob's encrypted chunks, of which the last is written only if the
//! digest is right. `lists/TAG` has the names that one backup needs.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use aws_lc_rs::hmac;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_cli::images::Api;
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_machine::files::seal;
use keelson_pushed_images::protocol::CHUNK_BYTES;
use keelson_pushed_images::{Blob, Hasher, Image, Walk, catalog};
use keelson_remote::Remote;
use keelson_terminal::output::size;
use keelson_terminal::{Error, Result, in_time, say};
use keelson_volumes::copier::Key;
use serde::{Deserialize, Serialize};

use super::repository::DAMAGED;
use super::series::Series;
use crate::objects::Objects;

const API_TIMEOUT: Duration = Duration::from_secs(60);
/// The rounds of the key derivation. The key is random, so deriving from it need not be slow.
const ROUNDS: u32 = 1;

#[derive(Clone, Serialize, Deserialize)]
pub struct SavedImage {
    pub image: Image,
    /// The directory of the series' images, relative to the directory that has the backup's file.
    directory: String,
    key: Key,
    /// Why the image was not copied.
    pub flaw: Option<String>,
}

pub async fn connect(layout: &Layout) -> Result<Remote> {
    Remote::connect(&keelson_remote::Options {
        kubeconfig: Some(layout.kubeconfig("admin")),
        ..Default::default()
    })
    .await
}

pub(super) async fn take(
    layout: &Layout,
    objects: &Objects<'_>,
    series: &Series,
    tag: &str,
) -> Result<Vec<SavedImage>> {
    let maps = api::client(layout)?.namespaced::<ConfigMap>(catalog::NAMESPACE);
    if in_time(
        "list the pushed images",
        API_TIMEOUT,
        maps.find(catalog::NAME),
    )
    .await?
    .is_none()
    {
        return Ok(Vec::new());
    }
    let (remote, directory) = (connect(layout).await?, series.images());
    let mut stored = objects
        .list(&format!("{directory}/blobs"))
        .await?
        .into_iter()
        .map(|(path, _)| path)
        .collect();
    let (mut all, mut needed) = (Vec::new(), BTreeSet::new());
    for image in (Api {
        remote: &remote,
        namespace: "",
    })
    .list()
    .await?
    {
        let mut saved = SavedImage {
            image,
            directory: directory.clone(),
            key: series.key(&directory),
            flaw: None,
        };
        match saved.copy(&remote, objects, &mut stored).await {
            Ok(blobs) => needed.extend(blobs.iter().map(|blob| saved.path(blob))),
            Err(error) => saved.flaw = Some(error.to_string()),
        }
        say!("{}", saved.summary());
        all.push(saved);
    }
    objects
        .write(
            &format!("{directory}/lists/{tag}"),
            serde_json::json!(needed).to_string().into(),
        )
        .await?;
    Ok(all)
}

/// Removes the blobs that none of these backups needs.
pub(super) async fn expire(
    objects: &Objects<'_>,
    series: &Series,
    kept_tags: &BTreeSet<String>,
) -> Result<()> {
    let (directory, mut needed) = (series.images(), HashSet::new());
    let lists = objects.list(&format!("{directory}/lists")).await?;
    for (list, _) in &lists {
        if list
            .rsplit_once('/')
            .is_some_and(|(_, tag)| kept_tags.contains(tag))
        {
            let paths = serde_json::from_slice::<Vec<String>>(&objects.read(list, None).await?);
            needed.extend(paths.map_err(|error| Error::tried(format!("read {list}"), error))?);
        } else {
            objects.remove(list).await?;
        }
    }
    let chunks = objects.list(&format!("{directory}/blobs")).await?;
    let blobs = BTreeSet::from_iter(
        chunks
            .iter()
            .filter_map(|(path, _)| Some(path.rsplit_once('/')?.0)),
    );
    for blob in blobs
        .into_iter()
        .filter(|blob| !blob.ends_with("/blobs") && !needed.contains(*blob))
    {
        objects.remove_directory(blob).await?;
    }
    Ok(())
}

/// Returns the offsets of a blob's chunks. An empty blob has one chunk too.
fn offsets(blob: &Blob) -> impl Iterator<Item = u64> {
    (0..blob.size.max(1)).step_by(CHUNK_BYTES as usize)
}

impl SavedImage {
    pub fn title(&self) -> String {
        match self.image.namespace.as_str() {
            "" => self.image.name.clone(),
            namespace => format!("{} of {namespace}", self.image.name),
        }
    }

    pub fn summary(&self) -> String {
        format!(
            "{}: {}",
            self.title(),
            if self.flaw.is_some() {
                "not copied".into()
            } else {
                size(self.image.bytes)
            }
        )
    }

    /// Pushes the image for `namespace`.
    pub async fn restore(
        &self,
        remote: &Remote,
        objects: &Objects<'_>,
        namespace: &str,
    ) -> Result<()> {
        if let Some(flaw) = &self.flaw {
            return Err(Error::new(format!("the backup lacks it: {flaw}"))
                .hint("push it again, or add --allow-partial"));
        }
        let read = async |blob: &Blob, offset| self.read(objects, blob, offset).await;
        let (image, _) = Api { remote, namespace }
            .push(&self.image.name, &self.image.content.top, read)
            .await?;
        say!(
            "{}: restored on {}",
            self.title(),
            image.holders.join(" and ")
        );
        Ok(())
    }

    /// Reads all that a restore would read. A damaged blob is marked, so that the next backup
    /// copies it again.
    pub async fn verify(&self, objects: &Objects<'_>) -> Result<()> {
        let compare = async |blob: &Blob| {
            let mut hasher = Hasher::default();
            for offset in offsets(blob) {
                hasher.update(&self.chunk(objects, blob, offset).await?.unwrap_or_default());
            }
            if hasher.finish() == blob.digest {
                return Ok(());
            }
            // The backup may be read-only here, and the error is the same.
            let _ = objects.write(&self.damage_mark(blob), Vec::new()).await;
            Err(Error::new(format!("{} is damaged", self.path(blob))))
        };
        self.for_each_blob(objects, compare).await.map(drop)
    }

    /// Copies the image's missing blobs into the backup, and returns all of its blobs. `stored` has
    /// the paths of the chunks that exist.
    async fn copy(
        &self,
        remote: &Remote,
        objects: &Objects<'_>,
        stored: &mut HashSet<String>,
    ) -> Result<Vec<Blob>> {
        let api = Api {
            remote,
            namespace: &self.image.namespace,
        };
        let copy_if_missing = async |blob: &Blob| {
            let chunks = Vec::from_iter(offsets(blob).map(|offset| self.chunk_path(blob, offset)));
            if !stored.remove(&self.damage_mark(blob))
                && chunks.iter().all(|chunk| stored.contains(chunk))
            {
                return Ok(());
            }
            // An earlier last chunk must not vouch for the chunks of a copy that then fails.
            if chunks.last().is_some_and(|last| stored.remove(last)) {
                objects.remove_directory(&self.path(blob)).await?;
            }
            let mut outcome = Err(Error::new("no ready node has it"));
            for node in &self.image.holders {
                if outcome.is_err() {
                    outcome = self.copy_blob(&api, node, objects, blob).await;
                }
            }
            outcome.map(|()| stored.extend(chunks))
        };
        self.for_each_blob(objects, copy_if_missing).await
    }

    async fn copy_blob(
        &self,
        api: &Api<'_>,
        node: &str,
        objects: &Objects<'_>,
        blob: &Blob,
    ) -> Result<()> {
        let mut hasher = Hasher::default();
        for offset in offsets(blob) {
            let (chunk, mut sealed) = (api.read(node, blob, offset).await?, Vec::new());
            hasher.update(&chunk);
            if offset + CHUNK_BYTES >= blob.size && hasher.clone().finish() != blob.digest {
                return Err(Error::new(format!(
                    "the blob {} is damaged on {node}",
                    blob.digest
                )));
            }
            seal::seal(&chunk[..], &mut sealed, &self.key.0, ROUNDS)
                .map_err(|error| Error::tried("encrypt", error))?;
            objects
                .write(&self.chunk_path(blob, offset), sealed)
                .await?;
        }
        Ok(())
    }

    /// Visits each blob of the image, and returns them all. A manifest or an index is visited
    /// before it is read from the backup, and once more with the other blobs.
    async fn for_each_blob(
        &self,
        objects: &Objects<'_>,
        mut visit: impl AsyncFnMut(&Blob) -> Result<()>,
    ) -> Result<Vec<Blob>> {
        let mut walk = Walk::new(&self.image.content.top).map_err(Error::new)?;
        while let Some(document) = walk.wanted() {
            visit(&document).await?;
            walk.read(&self.read(objects, &document, 0).await?)
                .map_err(Error::new)?;
        }
        for blob in &walk.blobs {
            visit(blob).await?;
        }
        Ok(walk.blobs)
    }

    /// Returns the bytes from `offset` to the end of their chunk.
    async fn read(&self, objects: &Objects<'_>, blob: &Blob, offset: u64) -> Result<Vec<u8>> {
        let damaged = || Error::new(format!("{} is damaged", self.chunk_path(blob, offset)));
        let mut chunk = self
            .chunk(objects, blob, offset)
            .await?
            .ok_or_else(damaged)?;
        Ok(chunk.split_off(chunk.len().min((offset % CHUNK_BYTES) as usize)))
    }

    /// Returns the chunk that has this offset, or `None` if it is damaged.
    async fn chunk(
        &self,
        objects: &Objects<'_>,
        blob: &Blob,
        offset: u64,
    ) -> Result<Option<Vec<u8>>> {
        let (sealed, mut chunk) = (
            objects.read(&self.chunk_path(blob, offset), None).await?,
            Vec::new(),
        );
        Ok(seal::open(&sealed[..], &mut chunk, &self.key.0)
            .is_ok()
            .then_some(chunk))
    }

    fn damage_mark(&self, blob: &Blob) -> String {
        format!("{}/{DAMAGED}", self.path(blob))
    }

    /// Returns the directory of a blob's chunks. Its name hides the digest, by which anybody could
    /// recognize a public layer.
    fn path(&self, blob: &Blob) -> String {
        let name = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, self.key.0.as_bytes()),
            blob.digest.hex().as_bytes(),
        );
        format!("{}/blobs/{}", self.directory, hex::encode(name))
    }

    fn chunk_path(&self, blob: &Blob, offset: u64) -> String {
        format!("{}/{}", self.path(blob), offset / CHUNK_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blob_expires_with_the_last_backup_that_needs_it() -> Result<()> {
        let (top, series) = (
            tempfile::tempdir().unwrap(),
            Series::derive("1", "a", "scheduled", None),
        );
        let (objects, directory) = (Objects::Directory(top.path()), series.images());
        for (tag, blobs) in [("1", ["old", "both"]), ("2", ["both", "new"])] {
            let blobs = blobs.map(|name| format!("{directory}/blobs/{name}"));
            objects
                .write(
                    &format!("{directory}/lists/{tag}"),
                    serde_json::json!(blobs).to_string().into(),
                )
                .await?;
            for blob in blobs {
                objects.write(&format!("{blob}/0"), Vec::new()).await?;
            }
        }
        expire(&objects, &series, &["2".to_owned()].into()).await?;
        let left = BTreeSet::from_iter(
            objects
                .list(&directory)
                .await?
                .into_iter()
                .map(|(path, _)| path),
        );
        assert_eq!(
            left,
            ["blobs/both/0", "blobs/new/0", "lists/2"]
                .map(|path| format!("{directory}/{path}"))
                .into()
        );
        Ok(())
    }
}
