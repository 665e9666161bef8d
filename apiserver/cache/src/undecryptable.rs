//! Objects that are in the store and cannot be decrypted: their key is not configured, or a KMS
//! plugin is down. The same holds for a value that is no object.
//!
//! Such an object is never taken for absent. A read that would include it fails, as upstream's
//! does. The server's own decisions go on with its last known state, as upstream's informers do.
//! When it can be decrypted again, the cache is listed anew.

use std::sync::Arc;
use std::time::Duration;

use apiserver_registry::Kind;
use apiserver_storage::{Error, Store};
use keelson_objects::status::StatusError;

use super::kind_cache::KindCache;
use super::{Cache, Entry, Selection, Snapshot, decode};

/// Built-in resources that the server can start without. Without a webhook configuration, say, it
/// would admit what it must not.
const DISPENSABLE: [&str; 3] = ["secrets", "configmaps", "events"];
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Objects that are tried in one round.
const RETRIED: usize = 32;

#[derive(Clone)]
pub(super) struct Undecryptable {
    revision: i64,
    reason: Arc<str>,
    /// It can be decrypted and not decoded, which only a write changes.
    is_damaged: bool,
}

impl Snapshot {
    /// Notes the object if its value could not be decrypted, and returns whether that is so. `key`
    /// is the key below the kind's prefix.
    fn note_undecryptable(&mut self, kind: &Kind, key: &str, stored: &[u8], revision: i64) -> bool {
        let Some(reason) = apiserver_storage::undecryptable(stored) else {
            return false;
        };
        tracing::error!(key, prefix = %kind.storage_prefix, reason, "a stored object cannot be decrypted");
        self.undecryptable.insert(
            key.into(),
            Undecryptable {
                revision,
                reason: reason.into(),
                is_damaged: false,
            },
        );
        true
    }

    /// The object in a value of the store. None: it cannot be read, and that is noted.
    pub fn read(&mut self, kind: &Kind, key: &str, stored: &[u8], revision: i64) -> Option<Entry> {
        if self.note_undecryptable(kind, key, stored, revision) {
            return None;
        }
        let note = |error: &decode::Malformed| {
            tracing::error!(key, prefix = %kind.storage_prefix, %error, "a stored object cannot be read");
            self.undecryptable.insert(
                key.into(),
                Undecryptable {
                    revision,
                    reason: error.to_string().into(),
                    is_damaged: true,
                },
            );
        };
        decode(kind, key, stored, revision).inspect_err(note).ok()
    }

    /// Takes in an object of a list of the store, from which `cached` is going to be filled.
    pub(super) fn take_listed(
        &mut self,
        cached: &KindCache,
        key: &str,
        stored: &[u8],
        revision: i64,
    ) {
        let read = self
            .read(&cached.kind, key, stored, revision)
            .map(|entry| cached.admit(entry));
        if let Some(entry) = read.or_else(|| cached.current().get(key)) {
            self.insert(entry);
        }
    }

    /// Fails if this object cannot be decrypted.
    pub fn require_object(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
    ) -> Result<(), StatusError> {
        if self.undecryptable.is_empty() {
            return Ok(());
        }
        Ok(first_error(
            kind,
            self.undecryptable
                .get_key_value(kind.relative_key(namespace, name).as_str()),
        )?)
    }

    /// Fails if the selection may include an object that cannot be decrypted, whose labels nobody
    /// knows.
    pub(super) fn require_selection(
        &self,
        kind: &Kind,
        selection: &Selection,
    ) -> Result<(), StatusError> {
        if self.undecryptable.is_empty() {
            return Ok(());
        }
        let (only, namespace) = (selection.single_key(kind), selection.namespace.as_str());
        let is_included = |key: &str| match &only {
            Some(only) => key == only,
            None => {
                namespace.is_empty() || key.split_once('/').is_some_and(|(own, _)| own == namespace)
            }
        };
        Ok(first_error(
            kind,
            self.undecryptable.iter().find(|(key, _)| is_included(key)),
        )?)
    }

    /// Fails if the server must not start with this snapshot.
    pub(super) fn require_for_start(&self, kind: &Kind) -> Result<(), Error> {
        let first = self
            .undecryptable
            .iter()
            .find(|(_, object)| !object.is_damaged);
        first_error(
            kind,
            first.filter(|_| !DISPENSABLE.contains(&&*kind.resource)),
        )
    }
}

fn first_error(kind: &Kind, found: Option<(&String, &Undecryptable)>) -> Result<(), Error> {
    let Some((
        key,
        Undecryptable {
            reason, is_damaged, ..
        },
    )) = found
    else {
        return Ok(());
    };
    let key = format!("{}{key}", kind.storage_prefix);
    if !is_damaged {
        return Err(apiserver_storage::decryption_error(&key, reason));
    }
    let message = format!(
        "stored object {key:?} cannot be read: {reason}; delete that key from the store, or restore a backup"
    );
    Err(Error::Refused {
        code: tonic::Code::DataLoss,
        message,
    })
}

/// Resolves when an object can be decrypted that could not before.
pub(super) async fn until_one_recovers(cache: &Cache, store: &Store) {
    // Where the next round goes on, so that objects whose key is lost for good do not hide the
    // others.
    let mut skipped = 0;
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        let round = next_round(cache, skipped);
        skipped = if round.len() < RETRIED {
            0
        } else {
            skipped + RETRIED
        };
        for (key, revision) in round {
            // A newer revision comes by the watch.
            if matches!(store.get(&key).await, Ok((Some(stored), _)) if stored.revision == revision)
            {
                return;
            }
        }
    }
}

/// Whole store keys, with their revisions.
fn next_round(cache: &Cache, skipped: usize) -> Vec<(String, i64)> {
    let kinds = cache.kinds.load();
    let snapshots: Vec<_> = kinds
        .all()
        .iter()
        .map(|cached| (&cached.kind.storage_prefix, cached.current()))
        .collect();
    let all = snapshots
        .iter()
        .flat_map(|(prefix, all)| all.undecryptable.iter().map(move |one| (prefix, one)));
    all.filter(|(_, (_, it))| !it.is_damaged)
        .skip(skipped)
        .take(RETRIED)
        .map(|(prefix, (key, it))| (format!("{prefix}{key}"), it.revision))
        .collect()
}
