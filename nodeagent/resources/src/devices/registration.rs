//! Device plugins and DRA drivers that register by a socket in the plugin registry. Each socket has
//! a task.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_process::Backoff;
use nodeagent_host::watch_file::DirectoryWatch;
use tokio_util::task::AbortOnDropHandle;

use super::Devices;
use crate::plugins::registry::{self, PluginInfo, Socket};

const FIRST_RETRY: Duration = Duration::from_millis(100);
/// Also the time between two readings of the directory on a machine that is out of inotify watches.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

impl Devices {
    pub(super) async fn follow_registry(self: Arc<Self>) {
        let folder = self.root.join(registry::FOLDER);
        let watch = DirectoryWatch::new(&folder).ok();
        let mut tasks: BTreeMap<Socket, AbortOnDropHandle<()>> = BTreeMap::new();
        loop {
            let sockets = registry::sockets(&folder);
            tasks.retain(|socket, _| sockets.contains(socket));
            for socket in sockets {
                tasks.entry(socket).or_insert_with_key(|(_, path)| {
                    let (devices, path) = (self.clone(), path.clone());
                    AbortOnDropHandle::new(keelson_process::spawn(async move {
                        keelson_process::supervised!(
                            "plugin-socket",
                            devices.clone().follow_socket(path.clone())
                        )
                        .await
                    }))
                });
            }
            match &watch {
                Some(watch) => watch.changed().await,
                None => tokio::time::sleep(MAX_RETRY_DELAY).await,
            }
        }
    }

    async fn follow_socket(self: Arc<Self>, socket: PathBuf) {
        let mut failures = 1;
        loop {
            let begun = Instant::now();
            // That a socket does not respond, or is of an unknown type, is logged where CSI drivers
            // register.
            if let Ok(info) = PluginInfo::of(&socket).await {
                match self.serve_plugin(&socket, &info).await {
                    Ok(true) => return,
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(socket = %socket.display(), error, "cannot register a plugin");
                        registry::notify(&socket, Some(error)).await;
                    }
                }
            }
            failures = if begun.elapsed() > MAX_RETRY_DELAY {
                1
            } else {
                failures + 1
            };
            tokio::time::sleep(Backoff::new(FIRST_RETRY, MAX_RETRY_DELAY).after(failures)).await;
        }
    }

    /// Returns when the plugin has gone, or with true when there is nothing more to do for this
    /// socket.
    async fn serve_plugin(
        self: &Arc<Self>,
        socket: &Path,
        info: &PluginInfo,
    ) -> Result<bool, String> {
        let endpoint = info.local_endpoint(&self.root, socket);
        match info.kind.as_str() {
            registry::DEVICE_PLUGIN => {
                let connection = self
                    .connect(&info.name, &info.supported_versions, endpoint)
                    .await?;
                registry::notify(socket, None).await;
                Ok(connection.follow().await)
            }
            registry::DRA_PLUGIN => {
                let registered = self.register_driver(info, endpoint)?;
                registry::notify(socket, None).await;
                registered.follow().await;
                Ok(false)
            }
            _ => Ok(true),
        }
    }
}
