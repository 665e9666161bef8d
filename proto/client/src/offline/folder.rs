//! One directory of the offline cache. It is removed soon after its last user has dropped it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keelson_files::Durable;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

/// This file of a watch's folder has the number of its objects. Its name has the version of the
/// format.
pub(crate) const MARKER: &str = "complete.v1";

pub struct Folder {
    pub(crate) path: PathBuf,
    pub(crate) node: Arc<str>,
    is_offline: watch::Receiver<bool>,
    /// The files that must be there, because this process has written them or tried to.
    expected: Mutex<BTreeSet<String>>,
}

impl Folder {
    pub(crate) fn new(path: PathBuf, node: Arc<str>, is_offline: watch::Receiver<bool>) -> Folder {
        Folder {
            path,
            node,
            is_offline,
            expected: Mutex::default(),
        }
    }

    pub(crate) async fn until_offline(&self) {
        if self
            .is_offline
            .clone()
            .wait_for(|is_offline| *is_offline)
            .await
            .is_err()
        {
            std::future::pending().await
        }
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        Durable.create_directory(&self.path, 0o700)
    }

    /// Saves and returns the response to `request`. While the process is offline, returns the last
    /// saved one instead, if there is one.
    pub async fn remember<T: Serialize + DeserializeOwned, E>(
        self: &Arc<Self>,
        key: &[&str],
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let saved = async {
            self.until_offline().await;
            self.recall(key)
        };
        let response = tokio::select! {
            biased;
            Some(saved) = saved => return Ok(saved),
            response = request => response?,
        };
        if let Ok(json) = serde_json::to_vec(&response) {
            self.save(key, json).await;
        }
        Ok(response)
    }

    /// Returns what was last saved under the key, unless that is missing or damaged.
    pub fn recall<T: DeserializeOwned>(&self, key: &[&str]) -> Option<T> {
        serde_json::from_slice(&keelson_files::read(&self.path.join(file_name(key))).ok()?).ok()
    }

    /// A failure is only logged, because the pod can run without it. `keelson status` finds the
    /// file missing.
    pub async fn save(self: &Arc<Self>, key: &[&str], json: Vec<u8>) {
        let (folder, name) = (self.clone(), file_name(key));
        let file = self.path.join(&name);
        if let Err(error) = blocking(move || {
            folder
                .create()
                .and_then(|()| Durable.write(&file, &json, 0o600))
        })
        .await
        {
            tracing::warn!(%error, "cannot save a response in the offline cache");
        }
        self.expect(&name);
    }

    pub(crate) fn expect(&self, file: &str) {
        self.expected.lock().insert(file.to_owned());
    }

    /// Returns the paths of the files that must be there, from the cache's directory.
    pub(super) fn expected(&self) -> Vec<PathBuf> {
        let name = Path::new(self.path.file_name().unwrap_or_default());
        self.expected
            .lock()
            .iter()
            .map(|file| name.join(file))
            .collect()
    }

    /// Returns the names of a watch's files.
    pub(crate) fn object_files(path: &Path) -> io::Result<Vec<String>> {
        let names = std::fs::read_dir(path)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names
            .filter(
                |name| !matches!(name, Ok(name) if name == MARKER || keelson_files::is_draft(name)),
            )
            .collect()
    }

    /// The same, but fails unless all are there that the marker counts.
    pub(crate) fn all_object_files(path: &Path) -> io::Result<Vec<String>> {
        let expected: usize = serde_json::from_slice(&keelson_files::read(&path.join(MARKER))?)?;
        let names = Folder::object_files(path)?;
        if names.len() < expected {
            return Err(io::Error::other(format!(
                "{} has lost files",
                path.display()
            )));
        }
        Ok(names)
    }
}

/// Names and selectors are users' text, and may be longer than a file's name.
pub(crate) fn file_name(identity: &[&str]) -> String {
    hex::encode(Sha256::digest(identity.join("\0")))
}

pub(super) fn has_hashed_name(path: &Path) -> bool {
    let hash = path
        .to_str()
        .and_then(|path| path.rsplit('-').next())
        .unwrap_or_default();
    hash.len() == 2 * Sha256::output_size() && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    keelson_process::spawn_blocking(work).await?
}
