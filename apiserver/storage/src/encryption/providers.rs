//! The providers of one resource. The first one writes; a stored value is read by whichever its
//! prefix names.

use std::sync::Arc;

use bytes::Bytes;

use super::ciphers::Algorithm;
use super::configuration::ProviderConfig;
use super::kms::Kms;
use crate::encryption::Error;

/// How every encrypted value begins, and no object does.
pub(crate) const ENCRYPTED: &str = "k8s:enc:";
/// How many bytes of a stored value's prefix an error message shows at most.
const SHOWN_BYTES: usize = 128;

pub(super) enum Provider {
    Identity,
    Key {
        prefix: String,
        algorithm: Algorithm,
        secret: Vec<u8>,
    },
    Kms {
        prefix: String,
        kms: Arc<Kms>,
    },
}

/// Never empty.
#[derive(Clone)]
pub(crate) struct Providers(pub(super) Vec<Arc<Provider>>);

pub(crate) struct Decrypted {
    pub value: Bytes,
    /// It would be written with another provider or key now.
    pub is_stale: bool,
}

impl Provider {
    pub fn new(config: &ProviderConfig) -> Provider {
        match config {
            ProviderConfig::Identity => Provider::Identity,
            ProviderConfig::Key {
                algorithm,
                name,
                secret,
            } => Provider::Key {
                prefix: format!("{ENCRYPTED}{}:v1:{name}:", algorithm.name()),
                algorithm: *algorithm,
                secret: secret.clone(),
            },
            ProviderConfig::Kms {
                name,
                socket,
                timeout,
            } => Provider::Kms {
                prefix: format!("{ENCRYPTED}kms:v2:{name}:"),
                kms: Arc::new(Kms::new(name, socket, *timeout)),
            },
        }
    }

    /// None: the value is not this provider's.
    async fn decrypt(&self, key: &[u8], stored: &Bytes) -> Option<Result<Decrypted, Error>> {
        Some(match self {
            Provider::Identity if stored.starts_with(ENCRYPTED.as_bytes()) => return None,
            Provider::Identity => Ok(Decrypted {
                value: stored.clone(),
                is_stale: false,
            }),
            Provider::Key {
                prefix,
                algorithm,
                secret,
            } => match algorithm.decrypt(secret, key, stored.strip_prefix(prefix.as_bytes())?) {
                Ok(value) => Ok(Decrypted {
                    value: value.into(),
                    is_stale: false,
                }),
                Err(_) => Err(Error::WrongKey {
                    prefix: prefix.clone(),
                }),
            },
            Provider::Kms { prefix, kms } => {
                let decrypted =
                    Box::pin(kms.decrypt(key, stored.strip_prefix(prefix.as_bytes())?)).await;
                decrypted.map(|(value, is_stale)| Decrypted {
                    value: value.into(),
                    is_stale,
                })
            }
        })
    }
}

impl Providers {
    pub fn encrypts(&self) -> bool {
        !matches!(*self.0[0], Provider::Identity)
    }

    /// Waits for nobody: a KMS plugin is called ahead of the writes.
    pub fn encrypt(&self, key: &[u8], plain: &Bytes) -> Result<Bytes, Error> {
        let mut stored = Vec::new();
        match &*self.0[0] {
            Provider::Identity => return Ok(plain.clone()),
            Provider::Key {
                prefix,
                algorithm,
                secret,
            } => {
                stored.extend_from_slice(prefix.as_bytes());
                algorithm
                    .encrypt(secret, key, plain, &mut stored)
                    .map_err(|_| Error::Cipher)?;
            }
            Provider::Kms { prefix, kms } => {
                stored.extend_from_slice(prefix.as_bytes());
                kms.encrypt(key, plain, &mut stored)?;
            }
        }
        Ok(stored.into())
    }

    pub async fn decrypt(&self, key: &[u8], stored: &Bytes) -> Result<Decrypted, Error> {
        let mut failure = None;
        for (index, provider) in self.0.iter().enumerate() {
            match provider.decrypt(key, stored).await {
                Some(Ok(Decrypted { value, is_stale })) => {
                    return Ok(Decrypted {
                        value,
                        is_stale: is_stale || index > 0,
                    });
                }
                // Two keys may have one name.
                Some(Err(reason)) => failure = Some(reason),
                None => {}
            }
        }
        Err(failure.unwrap_or_else(|| no_matching_prefix(stored)))
    }
}

fn no_matching_prefix(stored: &[u8]) -> Error {
    if !stored.starts_with(ENCRYPTED.as_bytes()) {
        return Error::NotEncrypted;
    }
    let parts = stored[..stored.len().min(SHOWN_BYTES)].split_inclusive(|byte| *byte == b':');
    let prefix: Vec<u8> = parts.take(5).flatten().copied().collect();
    Error::UnknownKey {
        prefix: String::from_utf8_lossy(&prefix).into_owned(),
    }
}
