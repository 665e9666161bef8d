//! Keeps track of the ports that the node's own processes have, for pods that ask for a hostPort.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use keelson_process::Shutdown;
use nodeagent_host::listeners::{self, Listeners};
use parking_lot::MutexGuard;

use super::Runtime;

/// Often enough to remember a process that is being restarted just when a pod asks for its port.
const PERIOD: Duration = Duration::from_secs(20);

type Annotations = BTreeMap<String, String>;

impl Runtime {
    /// Returns them as of now. The node's annotations say which ports the gateway has given up.
    pub async fn listeners(
        &self,
        annotations: Option<&Annotations>,
    ) -> io::Result<MutexGuard<'_, Listeners>> {
        let present = keelson_process::spawn_blocking(listeners::read).await??;
        let mut known = self.inner.listeners.lock();
        known.follow_gateway(annotations, Instant::now());
        known.update(&present, Instant::now());
        Ok(known)
    }

    /// Runs until the process stops.
    pub async fn track_listeners(
        &self,
        annotations: impl Fn() -> Option<Annotations>,
        shutdown: &Shutdown,
    ) {
        loop {
            if let Err(error) = self.listeners(annotations().as_ref()).await.map(drop) {
                tracing::warn!(%error, "cannot read which ports of the node are in use");
            }
            tokio::select! {
                () = tokio::time::sleep(PERIOD) => {}
                () = shutdown.begun() => return,
            }
        }
    }
}
