//! The lock that lets one server at a time take a scheduled backup or restore from one, since a
//! backup ends with pruning.
//!
//! The holder rewrites a key of the store every few seconds, and gives up when it cannot. Others
//! take the lock when the key has not changed for twice that long by their own monotonic clock. A
//! lease of the store would not do, because a full store grants none.

use std::fs::File;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::store::key;
use keelson_terminal::{Error, Result, output};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::present::Present;
use crate::workspace;

const KEY: &str = "/keelson/backups-lock";
const WHAT: &str = "lock the backups";
const POLL: Duration = Duration::from_secs(1);
const RENEWAL: Duration = Duration::from_secs(5);
const RENEW_DEADLINE: Duration = Duration::from_secs(30);
const EXPIRY: Duration = Duration::from_secs(60);

#[derive(PartialEq, Serialize, Deserialize)]
struct Holder {
    server: String,
    /// Each backup has the key as it was held then. In the restored store it means nothing.
    store: u64,
}

pub struct Lock {
    release: Option<oneshot::Sender<()>>,
    lost: oneshot::Receiver<()>,
    renewer: Option<JoinHandle<()>>,
    _on_this_server: Flock<File>,
}

/// Returns the holder and the key's revision.
async fn read(layout: &Layout) -> Result<(Option<Holder>, i64)> {
    let (value, revision) = key::get(layout, KEY, WHAT).await?.unwrap_or_default();
    Ok((serde_json::from_slice(&value).ok(), revision))
}

impl Holder {
    async fn write(&self, layout: &Layout, revision: i64) -> Result<Option<i64>> {
        key::swap(
            layout,
            KEY,
            WHAT,
            serde_json::json!(self).to_string().into(),
            revision,
        )
        .await
    }

    /// Renews the lock until it is lost.
    async fn renew(&self, layout: &Layout) {
        let mut deadline = Instant::now() + RENEW_DEADLINE;
        while Instant::now() < deadline {
            tokio::time::sleep(RENEWAL).await;
            let began = Instant::now();
            let renewal = async {
                let (holder, revision) = read(layout).await.ok()?;
                if holder.as_ref() == Some(self) {
                    self.write(layout, revision).await.ok()?
                } else {
                    None
                }
            };
            if let Ok(Some(_)) = tokio::time::timeout_at(deadline.into(), renewal).await {
                deadline = began + RENEW_DEADLINE;
            }
        }
    }

    async fn release(&self, layout: &Layout) -> Result<()> {
        let (holder, revision) = read(layout).await?;
        if holder.as_ref() == Some(self) {
            key::swap(layout, KEY, WHAT, Vec::new(), revision).await?;
        }
        Ok(())
    }
}

impl Lock {
    /// Waits for the lock.
    pub async fn acquire(layout: &Layout) -> Result<Lock> {
        let mut has_told = false;
        loop {
            match Self::unless_held(layout).await? {
                Ok(lock) => return Ok(lock),
                Err(_) if std::mem::replace(&mut has_told, true) => {}
                Err(server) => output::warn(format_args!(
                    "Waiting for a backup or a restore on {server} ..."
                )),
            }
        }
    }

    /// Returns the lock, or the name of another server as soon as that is seen to renew it.
    pub async fn unless_held(layout: &Layout) -> Result<Result<Lock, String>> {
        let on_this_server = workspace::lock(layout)?;
        let server = Cluster::demand(layout)?.node_names().remove(0);
        let own = Holder {
            server,
            store: Present::confirmed(layout).await?.store,
        };
        let ((mut holder, mut revision), since) = (read(layout).await?, Instant::now());
        let first_revision = revision;
        loop {
            // A holder on this server has ended, or it would still have the server's lock.
            match holder.filter(|holder| holder.store == own.store && holder.server != own.server) {
                Some(other) if revision != first_revision => return Ok(Err(other.server)),
                Some(_) if since.elapsed() < EXPIRY => tokio::time::sleep(POLL).await,
                _ if own.write(layout, revision).await?.is_some() => break,
                _ => {}
            }
            (holder, revision) = read(layout).await?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let (runtime, layout) = (
            runtime.map_err(|error| Error::tried(WHAT, error))?,
            layout.clone(),
        );
        let ((release, released), (is_held, lost)) = (oneshot::channel(), oneshot::channel::<()>());
        // The command's own thread blocks for long while it packs and verifies a backup.
        let renewer = std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = own.renew(&layout) => drop(is_held),
                    // If this fails, the lock expires.
                    _ = released => drop(tokio::time::timeout(RENEWAL, own.release(&layout)).await),
                }
            });
        });
        Ok(Ok(Lock {
            release: Some(release),
            lost,
            renewer: Some(renewer),
            _on_this_server: on_this_server,
        }))
    }

    /// Does the work, and stops it if the lock is lost.
    pub async fn during<T>(mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            _ = &mut self.lost => Err(Error::new("the backup has stopped, because this server has lost touch with the store")
                .hint("see `keelson status`; the next backup goes on with the data that is copied")),
            done = work => done,
        }
    }

    /// Returns a number that changes every few seconds while a server holds the lock.
    pub async fn heartbeat(layout: &Layout) -> Result<i64> {
        Ok(read(layout).await?.1)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.release.take();
        let _ = self.renewer.take().map(JoinHandle::join);
    }
}
