//! Revoked client certificates.
//!
//! `keelson certs revoke` writes the list to one key of the store, outside of what the API serves: no role lets anybody
//! change it, and every backup has it. Each server reads it before it accepts the first certificate, and then every second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keelson_process::identity::revocation::{Entry, STORE_KEY};
use keelson_wire::etcdserverpb::RangeRequest;
use tokio::sync::{Mutex, watch};

use super::{Failure, User, x509::ClientCertificate};
use crate::storage::{self, Store};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// A new connection with a revoked certificate stays open for this long, so that its client gets an error that it can show.
/// Then it is closed, so that a client which has a new certificate by then connects with that.
const GRACE: Duration = Duration::from_secs(3);

#[derive(Default)]
struct List {
    revision: i64,
    by_name: HashMap<String, Vec<Entry>>,
}

#[derive(Default)]
pub struct Revocations {
    /// None until it has been read.
    list: ArcSwapOption<List>,
    changes: watch::Sender<()>,
    reading: Mutex<()>,
}

impl Revocations {
    /// Follows the store until the future is dropped. While the store is away, the last list counts.
    pub async fn keep(&self, store: &Store) {
        let mut has_failed = false;
        loop {
            let outcome = self.read(store).await;
            if let Some(error) = outcome.as_ref().err().filter(|_| !has_failed) {
                tracing::warn!(%error, "cannot read the list of revoked certificates");
            }
            has_failed = outcome.is_err();
            keelson_process::next_poll(POLL_EVERY).await;
        }
    }

    /// Must have succeeded before a certificate is accepted.
    pub async fn load_once(&self, store: &Store) -> Result<(), Failure> {
        if self.list.load().is_some() {
            return Ok(());
        }
        let unknown = |error| Failure::temporary(format!("cannot read the list of revoked certificates: {error}"));
        Box::pin(self.read(store)).await.map_err(unknown)
    }

    async fn read(&self, store: &Store) -> Result<(), storage::Error> {
        let _reading = self.reading.lock().await;
        let request = RangeRequest { key: STORE_KEY.into(), ..RangeRequest::default() };
        let found = store.range(RangeRequest { keys_only: true, ..request.clone() }).await?.kvs.pop();
        let known = self.list.load_full().map(|list| list.revision);
        if known == Some(found.map_or(0, |found| found.mod_revision)) {
            return Ok(());
        }
        let mut list = List::default();
        if let Some(found) = store.range(request).await?.kvs.pop() {
            list.revision = found.mod_revision;
            let entries: Vec<Entry> = serde_json::from_slice(&found.value).unwrap_or_else(|error| {
                tracing::error!(%error, key = STORE_KEY, "the list of revoked certificates is damaged, and is ignored");
                Vec::new()
            });
            tracing::info!(entries = entries.len(), "read the list of revoked certificates");
            for entry in entries {
                list.by_name.entry(entry.name.clone()).or_default().push(entry);
            }
        }
        self.list.store(Some(Arc::new(list)));
        self.changes.send_replace(());
        Ok(())
    }

    pub fn user_of(&self, certificate: &ClientCertificate) -> Result<Arc<User>, Failure> {
        match self.is_revoked(certificate) {
            true => {
                Err(Failure::new(format!("the client certificate of {:?} has been revoked", certificate.user.name)))
            }
            false => Ok(certificate.user.clone()),
        }
    }

    /// Whether any certificate of this name is revoked.
    pub fn lists(&self, name: &str) -> bool {
        self.list.load().as_ref().is_some_and(|list| list.by_name.contains_key(name))
    }

    /// Returns when a connection with this certificate must be closed: it is revoked, or has expired.
    pub async fn until_invalid(&self, certificate: &ClientCertificate) {
        let mut changes = self.changes.subscribe();
        let revoked = async {
            while self.list.load().is_none() && changes.changed().await.is_ok() {}
            if self.is_revoked(certificate) {
                tokio::time::sleep(GRACE).await;
            }
            while !self.is_revoked(certificate) && changes.changed().await.is_ok() {}
        };
        let left = certificate.expires_at - jiff::Timestamp::now().as_millisecond();
        let _ = tokio::time::timeout(Duration::from_millis(left.try_into().unwrap_or(0)), revoked).await;
    }

    fn is_revoked(&self, certificate: &ClientCertificate) -> bool {
        let list = self.list.load();
        let entries = list.as_ref().and_then(|list| list.by_name.get(&certificate.user.name));
        let ClientCertificate { user, key_sha256, issued_at, .. } = certificate;
        entries.into_iter().flatten().any(|entry| entry.covers(&user.name, key_sha256, *issued_at))
    }
}
