//! containerd's content store: blobs in and out. containerd checks a blob against its digest when
//! it is written, but not when it is read.

use std::collections::HashMap;

use bytes::Bytes;
use containerd_client::services::v1::{
    AbortRequest, DeleteContentRequest, Info, InfoRequest, PluginsRequest, ReadContentRequest,
    UpdateRequest, WriteAction, WriteContentRequest,
};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt as _};
use keelson_files::damage::{AsEvidence, Evidence, Failure, examine};
use sha2::Digest as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::{
    Containerd, Error, LAYER_TIMEOUT, LEASE_TIMEOUT, Lease, OURS, failed, missing_is_fine,
};

/// Manifests and configs past this size are refused: they are read into memory.
pub const DOCUMENT_LIMIT: usize = 8 << 20;
/// One message to containerd.
const PIECE: usize = 512 << 10;

/// The label of a blob that is not for everybody: the registry that sent it for credentials, or
/// `true` if a namespace pushed it.
pub const PRIVATE: &str = "keelson.dev/private";

pub type Labels = HashMap<String, String>;

/// Other algorithms are left to containerd.
pub fn has_digest(document: &[u8], digest: &str) -> bool {
    digest
        .strip_prefix("sha256:")
        .is_none_or(|expected| hex::encode(sha2::Sha256::digest(document)) == expected)
}

/// Why a blob that containerd lists did not arrive whole.
struct Unreadable(tonic::Status);

impl AsEvidence for Unreadable {
    fn evidence(&self) -> Evidence {
        if matches!(self.0.code(), Code::NotFound | Code::DataLoss) {
            return Evidence::WrongBytes;
        }
        // containerd passes an errno on only as Go's text for it.
        let texts = [
            ("input/output error", libc::EIO),
            ("bad message", libc::EBADMSG),
            ("structure needs cleaning", libc::EUCLEAN),
        ];
        let code = texts
            .into_iter()
            .find(|(text, _)| self.0.message().contains(text))
            .map(|(_, code)| code);
        code.map_or(Evidence::Nothing, |code| {
            std::io::Error::from_raw_os_error(code).evidence()
        })
    }
}

/// A blob to be.
pub struct Blob<'a> {
    pub digest: &'a str,
    pub size: i64,
    pub labels: Labels,
}

impl Containerd {
    #[keelson_process::boxed]
    pub async fn blob_info(&self, digest: &str) -> Result<Option<Info>, Error> {
        let request = InfoRequest {
            digest: digest.to_string(),
        };
        let response = missing_is_fine(self.content().info(request).await, "looking for content")?;
        Ok(response.and_then(|response| response.into_inner().info))
    }

    /// Returns the label [`PRIVATE`] of a blob that is here. It is empty if everybody may use the
    /// blob.
    pub async fn blob_owner(&self, digest: &str) -> Result<Option<String>, Error> {
        Ok(self
            .blob_info(digest)
            .await?
            .map(|mut info| info.labels.remove(PRIVATE).unwrap_or_default()))
    }

    /// Nothing is read before the stream is polled.
    pub fn read_blob(&self, digest: &str) -> BoxStream<'static, std::io::Result<Bytes>> {
        let request = ReadContentRequest {
            digest: digest.to_owned(),
            offset: 0,
            size: 0,
        };
        let mut client = self.with_timeout(Some(LAYER_TIMEOUT)).content();
        let opening = futures::stream::once(async move {
            client.read(request).await.map(tonic::Response::into_inner)
        });
        opening
            .try_flatten()
            .map_ok(|piece| Bytes::from(piece.data))
            .map_err(std::io::Error::other)
            .boxed()
    }

    /// A manifest or a config; `None` where the store does not have it.
    pub async fn read_document(&self, digest: &str) -> Result<Option<Vec<u8>>, Error> {
        let request = ReadContentRequest {
            digest: digest.to_string(),
            offset: 0,
            size: 0,
        };
        let Some(response) =
            missing_is_fine(self.content().read(request).await, "reading content")?
        else {
            return Ok(None);
        };
        let mut stream = response.into_inner();
        let mut document = Vec::new();
        loop {
            match stream.message().await {
                Ok(None) => return Ok(Some(document)),
                Ok(Some(piece)) => document.extend(piece.data),
                Err(status) if status.code() == Code::NotFound => return Ok(None),
                Err(status) => return Err(failed("reading content")(status)),
            }
            if document.len() > DOCUMENT_LIMIT {
                return Err(Error::InvalidSpec(format!(
                    "{digest} is larger than {DOCUMENT_LIMIT} bytes"
                )));
            }
        }
    }

    /// Removes a blob whose file is missing or has other content, so that it can be written again.
    /// Returns whether it did.
    pub async fn discard_if_damaged(&self, digest: &str) -> Result<bool, Error> {
        let Some(expected) = digest.strip_prefix("sha256:") else {
            return Ok(false);
        };
        if self.blob_info(digest).await?.is_none() {
            return Ok(false);
        }
        let (containerd, name, expected) = (self.clone(), digest.to_owned(), expected.to_owned());
        let tasks = tokio::runtime::Handle::current();
        let compare = move || match tasks.block_on(containerd.sha256_of(&name)) {
            Ok(found) if found == expected => Ok(()),
            Ok(_) => Err(Unreadable(tonic::Status::data_loss(
                "its content does not match its digest",
            ))),
            Err(status) => Err(Unreadable(status)),
        };
        match crate::blocking(move || Ok(examine(compare))).await? {
            Ok(()) => return Ok(false),
            Err(Failure::Inconclusive(Unreadable(status))) => {
                return Err(failed("reading content")(status));
            }
            Err(Failure::Damaged(Unreadable(status))) => {
                tracing::warn!(digest, why = status.message(), "removing a damaged blob");
            }
        }
        let request = DeleteContentRequest {
            digest: digest.to_owned(),
        };
        missing_is_fine(self.content().delete(request).await, "removing content")?;
        // Until its file is gone, a write of the same digest would take that file up unread.
        self.collect_garbage().await.map(|()| true)
    }

    async fn sha256_of(&self, digest: &str) -> Result<String, tonic::Status> {
        let request = ReadContentRequest {
            digest: digest.to_owned(),
            offset: 0,
            size: 0,
        };
        let mut stream = self
            .with_timeout(Some(LAYER_TIMEOUT))
            .content()
            .read(request)
            .await?
            .into_inner();
        let mut hasher = sha2::Sha256::new();
        while let Some(piece) = stream.message().await? {
            hasher.update(piece.data);
        }
        Ok(hex::encode(hasher.finalize()))
    }

    /// The directory of the first plugin that matches the filter and names one.
    #[keelson_process::boxed]
    pub async fn plugin_directory(&self, filter: &str) -> Result<Option<String>, Error> {
        let request = PluginsRequest {
            filters: vec![filter.to_owned()],
        };
        let plugins = self
            .introspection()
            .plugins(request)
            .await
            .map_err(failed("listing plugins"))?;
        Ok(plugins
            .into_inner()
            .plugins
            .into_iter()
            .find_map(|mut plugin| plugin.exports.remove("root")))
    }

    pub async fn content_directory(&self) -> Result<Option<String>, Error> {
        self.plugin_directory("type==io.containerd.content.v1")
            .await
    }

    /// containerd syncs a blob, but not the rename that puts it into the store
    /// (`content/local/writer.go`).
    pub async fn sync_blobs(&self) -> Result<(), Error> {
        let Some(root) = self.content_directory().await? else {
            return Ok(());
        };
        crate::blocking(move || {
            let blobs = std::path::Path::new(&root).join("blobs/sha256");
            let mut directories = blobs
                .ancestors()
                .take(3)
                .filter(|directory| directory.exists());
            directories
                .try_for_each(keelson_files::sync)
                .map_err(Error::io("syncing", &blobs))
        })
        .await
    }

    pub async fn set_blob_labels(&self, digest: &str, labels: Labels) -> Result<(), Error> {
        let paths = labels.keys().map(|key| format!("labels.{key}")).collect();
        let info = Info {
            digest: digest.to_string(),
            labels,
            ..Info::default()
        };
        let request = UpdateRequest {
            info: Some(info),
            update_mask: Some(prost_types::FieldMask { paths }),
        };
        self.content()
            .update(request)
            .await
            .map_err(failed("labelling content"))?;
        Ok(())
    }

    /// Writes a blob from memory.
    pub async fn write_blob(
        &self,
        blob: Blob<'_>,
        data: Vec<u8>,
        lease: &Lease,
    ) -> Result<(), Error> {
        self.discard_if_damaged(blob.digest).await?;
        let stream = futures::stream::iter([Ok::<_, !>(Bytes::from(data))]);
        self.write_blob_stream(blob, stream, lease)
            .await
            .map_err(|error| match error {
                WriteError::Store(error) => error,
                WriteError::Source(never) => match never {},
            })
    }

    /// Writes a blob as it comes, with a bounded number of pieces under way. One that is there
    /// already is fine.
    pub async fn write_blob_stream<E>(
        &self,
        blob: Blob<'_>,
        mut source: impl Stream<Item = Result<Bytes, E>> + Unpin,
        lease: &Lease,
    ) -> Result<(), WriteError<E>> {
        let reference = format!("{OURS}{}-{}", blob.digest, crate::random_id(4));
        let (sender, receiver) = mpsc::channel(2);
        let mut client = self.with_timeout(Some(LEASE_TIMEOUT)).content();
        let call = client.write(self.leased(ReceiverStream::new(receiver), lease));
        let write = async move {
            let mut responses = call.await?.into_inner();
            while responses.message().await?.is_some() {}
            Ok::<(), tonic::Status>(())
        };
        let feed = async {
            let mut offset = 0;
            let mut pending = bytes::BytesMut::new();
            let message = |action: WriteAction, offset: i64, data: Vec<u8>| WriteContentRequest {
                action: action as i32,
                r#ref: reference.clone(),
                total: blob.size,
                expected: blob.digest.to_string(),
                offset,
                data,
                labels: blob.labels.clone(),
            };
            loop {
                let next = source.next().await.transpose()?;
                let ended = next.is_none();
                pending.extend_from_slice(next.as_deref().unwrap_or_default());
                while pending.len() >= PIECE || (ended && !pending.is_empty()) {
                    let piece = pending.split_to(pending.len().min(PIECE)).to_vec();
                    let length = piece.len() as i64;
                    if sender
                        .send(message(WriteAction::Write, offset, piece))
                        .await
                        .is_err()
                    {
                        return Ok(());
                    }
                    offset += length;
                }
                if ended {
                    let _ = sender
                        .send(message(WriteAction::Commit, offset, Vec::new()))
                        .await;
                    drop(sender);
                    return Ok(());
                }
            }
        };
        let (write, feed) = (std::pin::pin!(write), std::pin::pin!(feed));
        let outcome = match futures::future::select(write, feed).await {
            futures::future::Either::Left((written, _)) => {
                written.map_err(|status| finished(status).err())
            }
            futures::future::Either::Right((Ok(()), write)) => {
                write.await.map_err(|status| finished(status).err())
            }
            futures::future::Either::Right((Err(error), _)) => {
                self.abort(&reference).await;
                return Err(WriteError::Source(error));
            }
        };
        match outcome {
            Ok(()) | Err(None) => Ok(()),
            Err(Some(error)) => {
                self.abort(&reference).await;
                Err(WriteError::Store(error))
            }
        }
    }

    async fn abort(&self, reference: &str) {
        let request = AbortRequest {
            r#ref: reference.to_string(),
        };
        if let Err(status) = self.content().abort(request).await {
            tracing::debug!(%status, "cannot abort a write; containerd drops it in a day");
        }
    }
}

fn finished(status: tonic::Status) -> Result<(), Error> {
    match status.code() {
        Code::AlreadyExists => Ok(()),
        _ => Err(failed("writing content")(status)),
    }
}

#[derive(Debug, thiserror::Error)]
pub enum WriteError<E> {
    /// Where the bytes come from.
    #[error("{0}")]
    Source(E),
    /// Where they go.
    #[error("{0}")]
    Store(Error),
}
