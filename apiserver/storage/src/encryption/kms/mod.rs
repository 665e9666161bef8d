//! Envelope encryption with a KMS v2 plugin (KEP-3299).
//!
//! The server makes one random seed, has the plugin encrypt it, and derives a key from it for each
//! value. A value carries the encrypted seed with it. So the plugin is called when its key changes
//! and when another server's seed is first seen, not for each object.

mod plugin;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use plugin::{Annotations, Plugin, WrappedKey};
use prost::Message;

use super::ciphers::{self, Algorithm};
use crate::encryption::Error;

/// As upstream, because a plugin may call a service that charges for each request.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const UNHEALTHY_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait before trying again to decrypt a seed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long writes go on after the plugin last confirmed its key, as upstream.
const SEED_LIFETIME: Duration = Duration::from_secs(180);
/// Decrypted seeds that are kept. Each start of an API server makes one.
const CACHED_SEEDS: usize = 10_000;
const MAX_KEY_ID: usize = 1 << 10;
const MAX_WRAPPED_KEY: usize = 1 << 10;
const MAX_ANNOTATIONS: usize = 32 << 10;
/// Values of `encryptedDEKSourceType`. Upstream wrote the first until 1.28.
const AES_GCM_KEY: i32 = 0;
const HKDF_SEED: i32 = 1;

/// What follows the prefix of a stored value.
#[derive(Message)]
struct EncryptedObject {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(bytes = "vec", tag = "3")]
    source: Vec<u8>,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: Annotations,
    #[prost(int32, tag = "5")]
    source_type: i32,
}

pub(super) struct Kms {
    name: String,
    plugin: Plugin,
    seed: ArcSwapOption<Seed>,
    cache: Mutex<HashMap<WrappedKey, Cached>>,
    health: Mutex<Result<(), Error>>,
}

/// What this server writes with.
struct Seed {
    secret: [u8; 32],
    wrapped: WrappedKey,
    confirmed: Instant,
}

enum Cached {
    Secret(Arc<[u8]>),
    Failed { reason: Error, retry_at: Instant },
}

impl Kms {
    pub fn new(name: &str, socket: &str, timeout: Duration) -> Kms {
        Kms {
            name: name.to_owned(),
            plugin: Plugin {
                socket: socket.to_owned(),
                timeout,
            },
            seed: ArcSwapOption::empty(),
            cache: Mutex::default(),
            health: Mutex::new(Ok(())),
        }
    }

    /// Polls the plugin now, and from then on for as long as anybody else holds `self`.
    pub async fn start(self: &Arc<Kms>) {
        let (mut pause, kms) = (self.poll().await, Arc::downgrade(self));
        keelson_process::spawn(async move {
            keelson_process::supervised!("kms-plugin", async {
                loop {
                    tokio::time::sleep(pause).await;
                    let Some(kms) = kms.upgrade() else { return };
                    pause = kms.poll().await;
                }
            })
            .await
        });
    }

    pub fn health(&self) -> Result<(), Error> {
        self.health.lock().clone()
    }

    /// Returns the time until the next poll.
    async fn poll(&self) -> Duration {
        let health = self.renew_seed().await.map_err(|cause| Error::Unhealthy {
            name: self.name.clone(),
            cause: cause.into(),
        });
        let before = std::mem::replace(&mut *self.health.lock(), health.clone());
        match health {
            Ok(()) => return POLL_INTERVAL,
            Err(error) if before.is_ok() => tracing::error!(%error, "a KMS plugin fails"),
            Err(_) => {}
        }
        UNHEALTHY_POLL_INTERVAL
    }

    async fn renew_seed(&self) -> Result<(), Error> {
        let status = self.plugin.status().await?;
        if status.healthz != "ok" {
            return Err(Error::Healthz(status.healthz));
        }
        if !matches!(&*status.version, "v2" | "v2beta1") {
            return Err(Error::Version(status.version));
        }
        let (secret, wrapped) = match self
            .seed
            .load_full()
            .filter(|seed| seed.wrapped.key_id == status.key_id)
        {
            Some(seed) => (seed.secret, seed.wrapped.clone()),
            None => {
                let secret: [u8; 32] = ciphers::random().map_err(|_| Error::Cipher)?;
                (secret, self.plugin.encrypt(&secret).await?)
            }
        };
        validate(&wrapped)?;
        if wrapped.key_id != status.key_id {
            return Err(Error::KeyChanged);
        }
        self.remember(wrapped.clone(), Cached::Secret(secret.into()));
        self.seed.store(Some(Arc::new(Seed {
            secret,
            wrapped,
            confirmed: Instant::now(),
        })));
        Ok(())
    }

    /// Appends the encrypted value to `out`.
    pub fn encrypt(&self, key: &[u8], plain: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        let Some(seed) = self
            .seed
            .load_full()
            .filter(|seed| seed.confirmed.elapsed() < SEED_LIFETIME)
        else {
            return Err(self.health().err().unwrap_or_else(|| Error::Unresponsive {
                name: self.name.clone(),
            }));
        };
        let mut data = Vec::new();
        Algorithm::DerivedAesGcm
            .encrypt(&seed.secret, key, plain, &mut data)
            .map_err(|_| Error::Cipher)?;
        let WrappedKey {
            ciphertext: source,
            key_id,
            annotations,
        } = seed.wrapped.clone();
        let object = EncryptedObject {
            data,
            key_id,
            source,
            annotations,
            source_type: HKDF_SEED,
        };
        object.encode(out).expect("a vector grows as needed");
        Ok(())
    }

    /// The value, and whether the plugin's key has changed since it was written.
    #[keelson_process::boxed]
    pub async fn decrypt(
        self: &Arc<Kms>,
        key: &[u8],
        stored: &[u8],
    ) -> Result<(Vec<u8>, bool), Error> {
        let object = EncryptedObject::decode(stored).map_err(|_| Error::Damaged)?;
        let algorithm = match object.source_type {
            AES_GCM_KEY => Algorithm::AesGcm,
            HKDF_SEED => Algorithm::DerivedAesGcm,
            other => return Err(Error::UnknownSourceType(other)),
        };
        let wrapped = WrappedKey {
            ciphertext: object.source,
            key_id: object.key_id,
            annotations: object.annotations,
        };
        validate(&wrapped)?;
        let has_old_key = self
            .seed
            .load_full()
            .is_some_and(|seed| seed.wrapped.key_id != wrapped.key_id);
        let secret = self
            .secret(wrapped)
            .await
            .map_err(|cause| Error::DataKey(cause.into()))?;
        let value = algorithm
            .decrypt(&secret, key, &object.data)
            .map_err(|_| Error::Damaged)?;
        Ok((value, has_old_key || object.source_type != HKDF_SEED))
    }

    /// The watch cache of all kinds waits for this. So it waits once for a seed at most, and not at
    /// all for a plugin that is known to be down: further attempts are made in the background.
    async fn secret(self: &Arc<Kms>, wrapped: WrappedKey) -> Result<Arc<[u8]>, Error> {
        let failure = match self.cache.lock().get(&wrapped) {
            Some(Cached::Secret(secret)) => return Ok(secret.clone()),
            Some(Cached::Failed { reason, retry_at }) if Instant::now() < *retry_at => {
                return Err(reason.clone());
            }
            Some(Cached::Failed { reason, .. }) => Some(reason.clone()),
            None => self.health().err(),
        };
        let Some(reason) = failure else {
            return self.fetch(wrapped).await;
        };
        let retry_at = Instant::now() + self.plugin.timeout;
        self.remember(
            wrapped.clone(),
            Cached::Failed {
                reason: reason.clone(),
                retry_at,
            },
        );
        let kms = self.clone();
        keelson_process::spawn(async move { drop(kms.fetch(wrapped).await) });
        Err(reason)
    }

    async fn fetch(&self, wrapped: WrappedKey) -> Result<Arc<[u8]>, Error> {
        let secret = self
            .plugin
            .decrypt(wrapped.clone())
            .await
            .map(Arc::<[u8]>::from);
        let cached = match secret.clone() {
            Ok(secret) => Cached::Secret(secret),
            Err(reason) => Cached::Failed {
                reason,
                retry_at: Instant::now() + RETRY_INTERVAL,
            },
        };
        self.remember(wrapped, cached);
        secret
    }

    fn remember(&self, wrapped: WrappedKey, cached: Cached) {
        let mut cache = self.cache.lock();
        if matches!(cache.get(&wrapped), Some(Cached::Secret(_))) {
            return;
        }
        if cache.len() >= CACHED_SEEDS {
            cache.clear();
        }
        cache.insert(wrapped, cached);
    }
}

/// Upstream's limits, on what a plugin returns and on what is stored.
fn validate(wrapped: &WrappedKey) -> Result<(), Error> {
    let annotations = wrapped
        .annotations
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    for (what, length, allowed) in [
        ("keyID", wrapped.key_id.len(), 1..=MAX_KEY_ID),
        (
            "encrypted DEK source",
            wrapped.ciphertext.len(),
            1..=MAX_WRAPPED_KEY,
        ),
        (
            "total size of annotations",
            annotations,
            0..=MAX_ANNOTATIONS,
        ),
    ] {
        if !allowed.contains(&length) {
            return Err(Error::Size {
                what,
                length,
                allowed,
            });
        }
    }
    Ok(())
}
