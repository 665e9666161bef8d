//! Whether stored values can be decrypted, without a store or a server. `keelson backup verify`
//! uses it.

use std::path::Path;

use apiserver_validation::config_file::Error;
use bytes::Bytes;

use super::configuration::Configuration;
use super::{Rules, StoredResource, undecryptable};

/// How the values of a KMS plugin begin.
const KMS: &[u8] = b"k8s:enc:kms:";

pub struct Check(Rules);

pub enum Finding {
    Readable(Bytes),
    /// It needs a KMS plugin that does not respond.
    Unchecked,
    Unreadable(String),
}

impl Check {
    pub async fn new(configuration: &Path, resources: &[StoredResource]) -> Result<Check, Error> {
        let rules = Rules::new(&Configuration::read(configuration)?, resources);
        rules.start_plugins().await;
        Ok(Check(rules))
    }

    pub async fn value(&self, key: &[u8], stored: Bytes) -> Finding {
        let plain = match self.0.providers(key) {
            Some(_) if stored.starts_with(KMS) && self.0.health().is_err() => {
                return Finding::Unchecked;
            }
            Some(providers) => providers
                .decrypt(key, &stored)
                .await
                .map(|decrypted| decrypted.value)
                .map_err(|error| error.to_string()),
            None => undecryptable(&stored)
                .map(str::to_owned)
                .map_or(Ok(stored), Err),
        };
        plain.map_or_else(Finding::Unreadable, Finding::Readable)
    }
}
