//! One directory of the offline cache. It is removed soon after its last user has dropped it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keelson_files::Durable;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

pub struct Folder {
    pub(crate) path: PathBuf,
    pub(crate) node: Arc<str>,
    is_offline: watch::Receiver<bool>,
}

impl Folder {
    pub(crate) fn new(path: PathBuf, node: Arc<str>, is_offline: watch::Receiver<bool>) -> Folder {
        Folder { path, node, is_offline }
    }

    pub(crate) async fn until_offline(&self) {
        if self.is_offline.clone().wait_for(|is_offline| *is_offline).await.is_err() {
            std::future::pending().await
        }
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        Durable.create_directory(&self.path, 0o700)
    }

    /// Saves and returns the response to `request`. While the process is offline, returns the last saved one instead, if there is one.
    pub async fn remember<T: Serialize + DeserializeOwned, E>(
        self: &Arc<Self>,
        key: &[&str],
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let file = self.path.join(file_name(key));
        let saved = async {
            self.until_offline().await;
            serde_json::from_slice(&keelson_files::read(&file).ok()?).ok()
        };
        let response = tokio::select! {
            biased;
            Some(saved) = saved => return Ok(saved),
            response = request => response?,
        };
        let (folder, json) = (self.clone(), serde_json::to_vec(&response));
        if let Err(error) = blocking(move || folder.create().and_then(|()| Durable.write(&file, &json?, 0o600))).await {
            tracing::warn!(%error, "cannot save a response in the offline cache");
        }
        Ok(response)
    }
}

/// Names and selectors are users' text, and may be longer than a file's name.
pub(crate) fn file_name(identity: &[&str]) -> String {
    format!("{:x}", Sha256::digest(identity.join("\0")))
}

pub(super) fn has_hashed_name(path: &Path) -> bool {
    let hash = path.to_str().and_then(|path| path.rsplit('-').next()).unwrap_or_default();
    hash.len() == 2 * Sha256::output_size() && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    keelson_process::spawn_blocking(work).await?
}
