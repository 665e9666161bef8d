//! Revoked client certificates.
//!
//! `keelson certs revoke` writes the list to one key of the store, outside of what the API serves:
//! no role lets anybody change it, and every backup has it. Each server reads it before it accepts
//! the first certificate, and then every second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use apiserver_registry::user::User;
use apiserver_storage::Store;
use arc_swap::ArcSwapOption;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_objects::status::REVOKED;
use keelson_process::identity::revocation::{Entry, STORE_KEY};
use tokio::sync::{Mutex, watch};

use super::Failure;
use super::requester::Requester;
use super::x509::ClientCertificate;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A new connection with a revoked certificate stays open for this long, so that its client gets an
/// error that it can show. Then it is closed, so that a client which has a new certificate by then
/// connects with that.
const CLOSE_DELAY: Duration = Duration::from_secs(3);
/// The store does not consult the list, so root on a server can always do this.
const DAMAGED: &str = "the list of revoked certificates is damaged: as root on a server, delete the key \
    /keelson/revoked-certificates with etcdctl, and repeat the revocations";

/// The revocations by user name, and the store revision at which they were last changed.
#[derive(Default)]
struct RevocationList {
    revision: i64,
    by_name: HashMap<String, Vec<Entry>>,
    /// True if this server has only ever read a damaged list, so that any certificate may be
    /// revoked.
    is_unknown: bool,
}

impl RevocationList {
    /// Parses the stored list. If that is damaged, the entries of the `last` one stay in force.
    fn parse(json: &[u8], revision: i64, last: Option<&RevocationList>) -> RevocationList {
        let mut list = RevocationList {
            revision,
            ..RevocationList::default()
        };
        match serde_json::from_slice::<Vec<Entry>>(json) {
            Ok(entries) => {
                tracing::info!(
                    entries = entries.len(),
                    "read the list of revoked certificates"
                );
                for entry in entries {
                    list.by_name
                        .entry(entry.name.clone())
                        .or_default()
                        .push(entry);
                }
            }
            Err(error) => {
                tracing::error!(%error, "{DAMAGED}");
                list.by_name = last.map(|last| last.by_name.clone()).unwrap_or_default();
                list.is_unknown = last.is_none_or(|last| last.is_unknown);
            }
        }
        list
    }
}

/// This server's copy of the list of revoked client certificates.
#[derive(Default)]
pub struct Revocations {
    /// The list, or `None` until it has been read for the first time.
    list: ArcSwapOption<RevocationList>,
    changes: watch::Sender<()>,
    reading: Mutex<()>,
}

impl Revocations {
    /// Polls the store for the list until the future is dropped. While the store is unreachable,
    /// the last list stays in use.
    pub async fn keep(&self, store: &Store) {
        let mut has_failed = false;
        loop {
            let outcome = self.reload(store).await;
            if let Some(error) = outcome.as_ref().err().filter(|_| !has_failed) {
                tracing::warn!(%error, "cannot read the list of revoked certificates");
            }
            has_failed = outcome.is_err();
            keelson_process::next_poll(POLL_INTERVAL).await;
        }
    }

    /// Reads the list unless it is loaded already. This must succeed before any certificate is
    /// accepted.
    pub async fn load_once(&self, store: &Store) -> Result<(), Failure> {
        if self.list.load().is_some() {
            return Ok(());
        }
        let unknown = |error| {
            Failure::temporary(format!(
                "cannot read the list of revoked certificates: {error}"
            ))
        };
        Box::pin(self.reload(store)).await.map_err(unknown)
    }

    /// Reads the list from the store if it has changed, and notifies the open connections.
    #[keelson_process::boxed]
    async fn reload(&self, store: &Store) -> Result<(), apiserver_storage::Error> {
        let _reading = self.reading.lock().await;
        let request = RangeRequest {
            key: STORE_KEY.into(),
            ..RangeRequest::default()
        };
        let found = store
            .range(RangeRequest {
                keys_only: true,
                ..request.clone()
            })
            .await?
            .kvs
            .pop();
        let known = self.list.load_full().map(|list| list.revision);
        if known == Some(found.map_or(0, |found| found.mod_revision)) {
            return Ok(());
        }
        let list = match store.range(request).await?.kvs.pop() {
            Some(found) => RevocationList::parse(
                &found.value,
                found.mod_revision,
                self.list.load().as_deref(),
            ),
            None => RevocationList::default(),
        };
        self.list.store(Some(Arc::new(list)));
        self.changes.send_replace(());
        Ok(())
    }

    /// Returns the certificate's user, or fails if the certificate is revoked or may be.
    pub fn user_of(&self, certificate: &ClientCertificate) -> Result<Arc<User>, Failure> {
        if self
            .list
            .load()
            .as_ref()
            .is_some_and(|list| list.is_unknown)
        {
            return Err(Failure::needing_repair(DAMAGED));
        }
        match self.is_revoked(certificate) {
            true => Err(Failure::new(format!(
                "the client certificate of {:?} {REVOKED}",
                certificate.user.name
            ))),
            false => Ok(certificate.user.clone()),
        }
    }

    /// Fails if the user's token was requested by somebody who has had a certificate revoked since.
    /// Which of that person's certificates made the request is not recorded.
    pub async fn check_token(&self, user: &User, store: &Store) -> Result<(), Failure> {
        let Some(Requester { name, at }) = Requester::of_token(user) else {
            return Ok(());
        };
        self.load_once(store).await?;
        let list = self.list.load();
        let list = list
            .as_ref()
            .filter(|list| !list.is_unknown)
            .ok_or_else(|| Failure::needing_repair(DAMAGED))?;
        if list
            .by_name
            .get(&name)
            .into_iter()
            .flatten()
            .any(|entry| at <= entry.revoked_at)
        {
            return Err(Failure::new(format!(
                "the token was requested by {name:?}, who has been revoked"
            )));
        }
        Ok(())
    }

    /// Returns true if any certificate of this user name is revoked or may be.
    pub fn lists(&self, name: &str) -> bool {
        self.list
            .load()
            .as_ref()
            .is_some_and(|list| list.is_unknown || list.by_name.contains_key(name))
    }

    /// Returns when a connection with this certificate must be closed: it is revoked, or has
    /// expired.
    pub async fn until_invalid(&self, certificate: &ClientCertificate) {
        let mut changes = self.changes.subscribe();
        let revoked = async {
            while self.list.load().is_none() && changes.changed().await.is_ok() {}
            if self.is_revoked(certificate) {
                tokio::time::sleep(CLOSE_DELAY).await;
            }
            while !self.is_revoked(certificate) && changes.changed().await.is_ok() {}
        };
        let left = certificate.expires_at - jiff::Timestamp::now().as_millisecond();
        let _ = tokio::time::timeout(Duration::from_millis(left.try_into().unwrap_or(0)), revoked)
            .await;
    }

    fn is_revoked(&self, certificate: &ClientCertificate) -> bool {
        let list = self.list.load();
        let entries = list
            .as_ref()
            .and_then(|list| list.by_name.get(&certificate.user.name));
        let ClientCertificate {
            user,
            key_sha256,
            issued_at,
            ..
        } = certificate;
        entries
            .into_iter()
            .flatten()
            .any(|entry| entry.covers(&user.name, key_sha256, *issued_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_list_undoes_no_revocation() {
        let good = RevocationList::parse(br#"[{"name": "jane", "revokedAt": 1}]"#, 1, None);
        let kept = RevocationList::parse(b"[{", 2, Some(&good));
        assert!(kept.by_name.contains_key("jane") && !kept.is_unknown);
        let unknown = RevocationList::parse(b"[{", 2, None);
        assert!(RevocationList::parse(b"", 3, Some(&unknown)).is_unknown);
        assert!(!RevocationList::parse(b"[]", 3, Some(&unknown)).is_unknown);
        assert!(DAMAGED.contains(STORE_KEY));
    }
}
