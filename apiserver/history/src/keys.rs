//! The keys that encrypt the history's values are a Secret. So all servers have the same ones,
//! backups have them, and they are encrypted at rest and rewritten by a rotation like any other
//! Secret, while the history's files stay as they are. For a restore, which takes the Secret back
//! in time, each server also keeps a [sealed copy](super::files::key_files).

use apiserver_storage::{Error, Outcome, Store, Write};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_objects::{meta, time};
use serde_json::{Value, json};

use super::files::Keys;

pub(super) const SECRET: &str = "/registry/secrets/kube-system/keelson-history";
/// The key's count of writes as a recorder left it. Any other write is taken for a rotation of the
/// encryption key, and later revisions get a new key too.
const WRITES: &str = "keelson.dev/writes";
const ATTEMPTS: usize = 10;

/// The cluster's keys. The Secret is made, or gets back the `known` keys, if somebody has deleted
/// it.
pub(super) async fn agree(store: &Store, known: &Keys) -> Result<Keys, Error> {
    for _ in 0..ATTEMPTS {
        let found = store
            .range(RangeRequest {
                key: SECRET.into(),
                ..RangeRequest::default()
            })
            .await?
            .kvs
            .pop();
        let pair = found.unwrap_or_default();
        if let Some(reason) = apiserver_storage::undecryptable(&pair.value) {
            return Err(apiserver_storage::decryption_error(SECRET, reason));
        }
        let secret = serde_json::from_slice(&pair.value)
            .ok()
            .filter(|secret: &Value| secret["metadata"].is_object());
        let mut secret = secret.unwrap_or_else(new_secret);
        let encoded = secret["data"]["keys"].as_str().unwrap_or_default();
        let stored = Keys::from_bytes(&BASE64_STANDARD.decode(encoded).unwrap_or_default());
        let mut keys = stored.clone();
        keys.merge(known);
        if stored.is_empty() || meta::annotation(&secret, WRITES) != Some(&pair.version.to_string())
        {
            keys.renew();
        }
        // One that is being deleted cannot be helped until it is gone.
        if keys == stored || (meta::deletion_timestamp(&secret).is_some() && !stored.is_empty()) {
            return Ok(stored);
        }
        meta::set_annotation(&mut secret, WRITES, &(pair.version + 1).to_string());
        secret["data"] = json!({ "keys": BASE64_STANDARD.encode(keys.to_bytes()) });
        let (value, expected) = (Some(secret.to_string().into()), pair.mod_revision);
        let write = Write {
            key: SECRET.to_owned(),
            expected,
            value,
            guard: None,
            extra_operations: Vec::new(),
            lease: 0,
        };
        if let Outcome::Committed { .. } = store.commit(&write).await? {
            return Ok(keys);
        }
    }
    Err(Error::Protocol(
        "the Secret kube-system/keelson-history keeps changing",
    ))
}

fn new_secret() -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": "keelson-history",
            "namespace": "kube-system",
            "uid": uuid::Uuid::new_v4().to_string(),
            "creationTimestamp": time::now_seconds(),
        },
        "type": "keelson.dev/history-keys",
    })
}
