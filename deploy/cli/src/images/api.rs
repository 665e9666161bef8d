//! The client of `/keelson/v1/images`, for the commands and for backups.

use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use keelson_pushed_images::protocol::{CHUNK_BYTES, Destination};
use keelson_pushed_images::{Blob, Image, Walk};
use keelson_remote::{Remote, decode, keelson_path};
use keelson_terminal::{Error, Result, in_time};
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::json;

const PARALLEL_BLOBS: usize = 3;
/// A request of a push is repeated for this long while an API server or the node restarts.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How often one blob may start over.
const MAX_RESTARTS: usize = 3;
/// The requests of a push are sized to take this long, which is far below the API server's timeout
/// on any line.
const REQUEST_TIME: Duration = Duration::from_secs(5);
const FIRST_REQUEST_BYTES: usize = 32 << 10;
const MIN_REQUEST_BYTES: usize = 4 << 10;
/// A small request may have been quick only because of a shaper's burst.
const MAX_GROWTH: f64 = 4.0;

/// Returns the size of the request after one of this size and duration.
pub(super) fn next_request_bytes(size: usize, took: Duration) -> usize {
    let factor = REQUEST_TIME.div_duration_f64(took).min(MAX_GROWTH);
    ((size as f64 * factor) as usize).clamp(MIN_REQUEST_BYTES, CHUNK_BYTES as usize)
}

pub struct Api<'a> {
    pub remote: &'a Remote,
    /// Empty for the images of the whole cluster.
    pub namespace: &'a str,
}

impl Api<'_> {
    pub async fn list(&self) -> Result<Vec<Image>> {
        self.remote
            .get(&keelson_path("images", &[("namespace", self.namespace)]))
            .await
    }

    pub(super) async fn remove(&self, name: &str) -> Result<bool> {
        let path = keelson_path(
            "images/remove",
            &[("namespace", self.namespace), ("name", name)],
        );
        self.remote.call(Method::POST, &path, None).await
    }

    /// `read` returns the chunk of a blob that begins at an offset. Also returns the size of the
    /// blobs that had to be sent.
    pub async fn push(
        &self,
        name: &str,
        top: &Blob,
        read: impl AsyncFn(&Blob, u64) -> Result<Vec<u8>>,
    ) -> Result<(Image, u64)> {
        let mut walk = Walk::new(top).map_err(Error::new)?;
        while let Some(document) = walk.wanted() {
            walk.read(&read(&document, 0).await?).map_err(Error::new)?;
        }
        let begin = keelson_path("images/begin", &[("namespace", self.namespace)]);
        let Destination { node, missing, .. } = self
            .post(&begin, json!(walk.blobs).to_string().into())
            .await?;
        walk.blobs.retain(|blob| missing.contains(blob));
        let sending = stream::iter(&walk.blobs).map(|blob| self.send(&node, blob, &read));
        sending
            .buffer_unordered(PARALLEL_BLOBS)
            .try_collect::<()>()
            .await?;
        Ok((
            self.post(
                &self.path("images/commit", &node, top, ("name", name)),
                Vec::new(),
            )
            .await?,
            walk.bytes(),
        ))
    }

    /// Returns the chunk of a blob that begins at an offset. The caller verifies the blob.
    pub async fn read(&self, node: &str, blob: &Blob, offset: u64) -> Result<Vec<u8>> {
        let path = self.path("images/chunk", node, blob, ("offset", &offset.to_string()));
        let response = self
            .remote
            .send(Method::GET, &path, HeaderMap::new(), Vec::new())
            .await?;
        if !response.status().is_success() {
            return decode(&path, response).await;
        }
        in_time("read a blob", READ_TIMEOUT, response.bytes())
            .await
            .map(Vec::from)
    }

    async fn send(
        &self,
        node: &str,
        blob: &Blob,
        read: &impl AsyncFn(&Blob, u64) -> Result<Vec<u8>>,
    ) -> Result<()> {
        let (mut offset, mut restarts, mut size, mut unsent) =
            (0, 0, FIRST_REQUEST_BYTES, Vec::new());
        while restarts <= MAX_RESTARTS {
            if unsent.is_empty() {
                unsent = read(blob, offset).await?;
            }
            let piece = Vec::from_iter(unsent.drain(..size.min(unsent.len())));
            let path = self.path("images/chunk", node, blob, ("offset", &offset.to_string()));
            let (end, began) = (offset + piece.len() as u64, Instant::now());
            let next: u64 = self.post(&path, piece).await?;
            if next >= blob.size {
                return Ok(());
            }
            if next != end {
                unsent.clear();
            }
            restarts += usize::from(next <= offset);
            (offset, size) = (next, next_request_bytes(size, began.elapsed()));
        }
        Err(Error::new(format!(
            "node {node} keeps losing the upload of {}",
            blob.digest
        ))
        .hint("push fewer images at once"))
    }

    fn path(&self, route: &str, node: &str, blob: &Blob, further: (&str, &str)) -> String {
        let (digest, size) = (blob.digest.as_str(), &blob.size.to_string());
        keelson_path(
            route,
            &[
                ("namespace", self.namespace),
                ("node", node),
                ("digest", digest),
                ("size", size),
                further,
            ],
        )
    }

    async fn post<Reply: DeserializeOwned>(&self, path: &str, body: Vec<u8>) -> Result<Reply> {
        let began = Instant::now();
        loop {
            let outcome = self
                .remote
                .send(Method::POST, path, HeaderMap::new(), body.clone())
                .await;
            match outcome.as_ref().map(reqwest::Response::status) {
                Err(_) | Ok(StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS)
                    if began.elapsed() < RETRY_TIME =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Ok(StatusCode::FORBIDDEN) if self.namespace.is_empty() => {
                    let hint = "to push for one namespace only, give --namespace";
                    return decode(path, outcome?)
                        .await
                        .map_err(|error| error.hint(hint));
                }
                Ok(StatusCode::SERVICE_UNAVAILABLE) => {
                    let hint = "type the command again, which sends only what is missing";
                    return decode(path, outcome?)
                        .await
                        .map_err(|error| error.hint(hint));
                }
                _ => return decode(path, outcome?).await,
            }
        }
    }
}
