//! The offline cache, from which the processes of an autonomous node start while no API server
//! responds.
//!
//! Each watch and each pod has a [`Folder`] in it. Nothing is read from there while a server
//! responds, even if that denies the request.

mod folder;
mod inspection;
pub(crate) mod readiness;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use keelson_files::Durable;
use keelson_process::{Shutdown, supervised};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failover::responds;
use crate::transport::Transport;
pub use folder::Folder;
pub(crate) use folder::{MARKER, blocking, file_name};
pub use inspection::{Fault, inspect};

/// With the value `true`, the node's pods are not evicted while it is unreachable. Its site may
/// only be cut off.
pub const KEEP_PODS_LABEL: &str = "keelson.dev/keep-pods";

/// The process is offline when no server has responded for this long. An election or a failover
/// takes less.
const OFFLINE_AFTER: Duration = Duration::from_secs(15);
const PROBE_PERIOD: Duration = Duration::from_secs(10);
const PROBE_RETRY: Duration = Duration::from_secs(1);
/// A folder is removed under this name, so that a new user of its own name does not have to wait.
const TRASH: &str = "trash";

pub(crate) struct OfflineCache {
    directory: PathBuf,
    node: Arc<str>,
    is_offline: watch::Sender<bool>,
    in_use: Mutex<HashMap<PathBuf, Weak<Folder>>>,
}

impl OfflineCache {
    pub fn start(
        directory: &Path,
        node: &str,
        transport: Arc<Transport>,
        shutdown: Shutdown,
    ) -> Arc<OfflineCache> {
        if let Err(error) = Durable.create_directory(directory, 0o700) {
            tracing::error!(%error, "cannot create the offline cache");
        }
        let cache = Arc::new(OfflineCache::new(directory, node));
        let probed = cache.clone();
        keelson_process::spawn(async move {
            // At the shutdown all folders fall out of use, and must stay.
            shutdown
                .token()
                .run_until_cancelled(supervised!("offline-cache", probed.probe(&transport)))
                .await;
        });
        cache
    }

    fn new(directory: &Path, node: &str) -> OfflineCache {
        let (is_offline, in_use) = Default::default();
        OfflineCache {
            directory: directory.to_owned(),
            node: node.into(),
            is_offline,
            in_use,
        }
    }

    pub fn is_offline(&self) -> bool {
        *self.is_offline.borrow()
    }

    pub fn folder(&self, kind: &str, identity: &[&str]) -> Arc<Folder> {
        let path = self
            .directory
            .join(format!("{kind}-{}", file_name(identity)));
        let mut in_use = self.in_use.lock();
        in_use
            .get(&path)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let folder = Arc::new(Folder::new(
                    path.clone(),
                    self.node.clone(),
                    self.is_offline.subscribe(),
                ));
                in_use.insert(path, Arc::downgrade(&folder));
                folder
            })
    }

    /// The errors of requests would tell too late: each request in turn waits for its own attempt
    /// to connect.
    async fn probe(self: &Arc<Self>, transport: &Transport) {
        let mut unused = HashSet::new();
        loop {
            let response = async {
                while !responds(transport, transport.choice.current()).await {
                    sleep(PROBE_RETRY).await;
                }
            };
            let is_offline = timeout(OFFLINE_AFTER, response).await.is_err();
            match (self.is_offline.send_replace(is_offline), is_offline) {
                (false, true) => {
                    tracing::warn!("no API server responds; going on from the offline cache")
                }
                (true, false) => tracing::info!("an API server responds again"),
                _ => {}
            }
            if !is_offline {
                let cache = self.clone();
                let swept = blocking(move || cache.sweep(&unused)).await;
                unused = swept
                    .inspect_err(|error| tracing::warn!(%error, "cannot clean the offline cache"))
                    .unwrap_or_default();
                sleep(PROBE_PERIOD).await;
            }
        }
    }

    /// Removes the folders that are unused now and were so at the last sweep. Returns those that
    /// are newly unused.
    fn sweep(&self, unused_before: &HashSet<PathBuf>) -> io::Result<HashSet<PathBuf>> {
        let (mut unused, trash) = (HashSet::new(), self.directory.join(TRASH));
        self.in_use
            .lock()
            .retain(|_, folder| folder.strong_count() > 0);
        // The index comes first, so that it never lists what is removed here.
        let folders = Vec::from_iter(self.in_use.lock().values().filter_map(Weak::upgrade));
        let indexed = inspection::write_index(
            &self.directory,
            folders.into_iter().flat_map(|it| it.expected()).collect(),
        );
        Durable.remove(&trash)?;
        for entry in std::fs::read_dir(&self.directory)? {
            let (path, in_use) = (entry?.path(), self.in_use.lock());
            if in_use.contains_key(&path) || !folder::has_hashed_name(&path) {
                continue;
            }
            if unused_before.contains(&path) {
                Durable.rename(&path, &trash)?;
                drop(in_use);
                Durable.remove(&trash)?;
            } else {
                unused.insert(path);
            }
        }
        if let Err(error) = indexed {
            tracing::warn!(%error, "cannot write the index of the offline cache");
        }
        Ok(unused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_is_recalled_only_offline_and_kept_only_while_its_folder_is_in_use()
    -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("not-ours"), "")?;
        let cache = OfflineCache::new(directory.path(), "home");
        let request = async |pod, response: Result<u8, ()>| {
            cache
                .folder("pod", &[pod])
                .remember(&["token"], std::future::ready(response))
                .await
        };
        assert_eq!(
            [
                request("stays", Ok(1)).await,
                request("leaves", Ok(2)).await
            ],
            [Ok(1), Ok(2)]
        );
        assert_eq!(request("stays", Err(())).await, Err(()));

        cache.is_offline.send_replace(true);
        let unused = cache.sweep(&HashSet::new())?;
        assert_eq!(request("leaves", Err(())).await, Ok(2));
        let _in_use = cache.folder("pod", &["stays"]);
        cache.sweep(&unused)?;
        assert_eq!(
            [
                request("stays", Err(())).await,
                request("leaves", Err(())).await
            ],
            [Ok(1), Err(())]
        );
        assert!(directory.path().join("not-ours").exists());
        Ok(())
    }

    #[tokio::test]
    async fn an_inspection_finds_what_is_damaged_or_missing() -> io::Result<()> {
        type Damage = fn(&Path, &Path) -> io::Result<()>;
        let cases: [(Damage, &str); 6] = [
            (|_, _| Ok(()), "Ok"),
            (
                |watch, _| std::fs::write(watch.join("object"), "{"),
                "object is damaged",
            ),
            (
                |watch, _| std::fs::remove_file(watch.join("object")),
                "has lost files",
            ),
            (
                |watch, _| std::fs::remove_dir_all(watch),
                "complete.v1 is missing",
            ),
            (|_, token| std::fs::write(token, ""), "is damaged"),
            (|_, token| std::fs::remove_file(token), "is missing"),
        ];
        for (damage, expected) in cases {
            let directory = tempfile::tempdir()?;
            let cache = OfflineCache::new(directory.path(), "home");
            let (watch, pod) = (cache.folder("secrets", &[]), cache.folder("pod", &[]));
            watch.create()?;
            for (file, json) in [("object", "{}"), (MARKER, "1")] {
                Durable.write(&watch.path.join(file), json.as_bytes(), 0o600)?;
            }
            watch.expect(MARKER);
            pod.save(&["token"], b"1".to_vec()).await;
            cache.sweep(&HashSet::new())?;
            damage(&watch.path, &pod.path.join(file_name(&["token"])))?;
            let found = format!(
                "{:?}",
                inspect(directory.path()).map_err(|fault| fault.to_string())
            );
            assert!(found.contains(expected), "{found}");
        }
        Ok(())
    }
}
