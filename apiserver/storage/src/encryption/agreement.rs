//! Whether this API server and the others of its cluster can read each other's Secrets.
//!
//! Names of keys prove nothing, so each server publishes samples: one known text under each of its
//! providers for Secrets, the one that it writes with first. Servers that are away or of an earlier
//! release are represented by the Secret that was written last.

use std::collections::BTreeSet;

use bytes::Bytes;
use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::range_request::{SortOrder, SortTarget};
use keelson_grpc::etcdserverpb::{MemberListRequest, RangeRequest};
use keelson_grpc::mvccpb::KeyValue;
use keelson_grpc::store::{answer, call};

use super::ENCRYPTED;
use super::providers::{Provider, Providers};
use crate::{DEADLINE, Error, Store};

const SECRETS: &str = "/registry/secrets/";
const AFTER_SECRETS: &str = "/registry/secrets0";
/// Nothing is stored under it. Some ciphers bind a value to its key.
const SAMPLE_KEY: &[u8] = b"/registry/secrets/sample";
const SAMPLE: Bytes = Bytes::from_static(b"{}");

/// The providers that an API server has for Secrets at one moment.
pub struct SecretProviders(Providers);

impl Store {
    pub fn secret_providers(&self) -> SecretProviders {
        let configured = self
            .encryption
            .rules()
            .and_then(|rules| rules.providers(SAMPLE_KEY).cloned());
        SecretProviders(configured.unwrap_or_else(|| Providers(vec![Provider::Identity.into()])))
    }

    /// Fails while a KMS plugin does.
    pub fn encryption_health(&self) -> Result<(), super::Error> {
        self.encryption
            .rules()
            .map_or(Ok(()), |rules| rules.health())
    }

    /// As it is stored.
    #[keelson_process::boxed]
    pub async fn last_written_secret(&self) -> Result<Option<KeyValue>, Error> {
        let request = RangeRequest {
            key: SECRETS.into(),
            range_end: AFTER_SECRETS.into(),
            limit: 1,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            // Otherwise an earlier release of the store holds all Secrets in memory to sort them.
            keys_only: true,
            ..RangeRequest::default()
        };
        let mut found = self.stored_range(request).await?;
        let Some(KeyValue { key, .. }) = found.kvs.pop() else {
            return Ok(None);
        };
        let revision = found.header.map_or(0, |header| header.revision);
        Ok(self
            .stored_range(RangeRequest {
                key,
                revision,
                ..RangeRequest::default()
            })
            .await?
            .kvs
            .pop())
    }

    /// Reads a range without decrypting it.
    async fn stored_range(
        &self,
        request: RangeRequest,
    ) -> Result<keelson_grpc::etcdserverpb::RangeResponse, Error> {
        match self.persistent(call::Request::Range(request)).await? {
            answer::Response::Range(response) => Ok(response),
            _ => Err(Error::Protocol(
                "the response to a range is of another type",
            )),
        }
    }

    /// Whether the store has members on several machines.
    #[keelson_process::boxed]
    pub async fn is_distributed(&self) -> Result<bool, Error> {
        let mut client = ClusterClient::new(self.endpoints.connect().await?.channel);
        let listed = tokio::time::timeout(
            DEADLINE,
            client.member_list(MemberListRequest {
                linearizable: false,
            }),
        )
        .await;
        let members = listed
            .map_err(|_| Error::TimedOut)?
            .map_err(|status| Error::from_status(&status))?
            .into_inner()
            .members;
        let urls = members
            .iter()
            .filter_map(|member| member.peer_ur_ls.first()?.rsplit_once(':'));
        Ok(urls.map(|(host, _)| host).collect::<BTreeSet<_>>().len() > 1)
    }
}

/// How this server's providers differ from those of another.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    #[error("this server cannot read it: {0}")]
    Unreadable(super::Error),
    #[error("it is encrypted, and this server would write Secrets in plain")]
    WouldWritePlain,
    #[error("if it writes a Secret, {0}")]
    InItsSecrets(Box<Mismatch>),
    #[error("it could not read the Secrets that this server would write")]
    InOwnSecrets,
}

fn is_encrypted(stored: &[u8]) -> bool {
    stored.starts_with(ENCRYPTED.as_bytes())
}

/// AES-CBC is not authenticated, and takes one wrong key in 256 for the right one.
async fn read(providers: &Providers, key: &[u8], stored: &Bytes) -> Result<bool, super::Error> {
    let decrypted = providers.decrypt(key, stored).await?;
    match !is_encrypted(stored)
        || serde_json::from_slice::<serde::de::IgnoredAny>(&decrypted.value).is_ok()
    {
        true => Ok(decrypted.is_stale),
        false => Err(super::Error::Garbled),
    }
}

impl SecretProviders {
    fn alone(&self, index: usize) -> Providers {
        Providers(vec![self.0.0[index].clone()])
    }

    /// Returns an encrypted sample for each provider, or None if a KMS plugin fails. A sample in
    /// `published` that is still valid is kept, since each encryption gives other bytes.
    pub async fn samples(&self, published: &[Bytes]) -> Option<Vec<Bytes>> {
        let mut samples = Vec::new();
        for index in 0..self.0.0.len() {
            let provider = self.alone(index);
            samples.push(match published.get(index) {
                Some(sample) if read(&provider, SAMPLE_KEY, sample).await == Ok(false) => {
                    sample.clone()
                }
                _ => provider.encrypt(SAMPLE_KEY, &SAMPLE).ok()?,
            });
        }
        Some(samples)
    }

    /// Fails if this server cannot read a value that another has written, or would write in plain
    /// what that has encrypted.
    pub async fn can_follow(&self, key: &[u8], stored: &Bytes) -> Result<(), Mismatch> {
        read(&self.0, key, stored)
            .await
            .map_err(Mismatch::Unreadable)?;
        match is_encrypted(stored) && !self.0.encrypts() {
            true => Err(Mismatch::WouldWritePlain),
            false => Ok(()),
        }
    }

    /// Whether a value is of the provider that this server writes with.
    pub async fn writes_like(&self, key: &[u8], stored: &Bytes) -> bool {
        read(&self.alone(0), key, stored).await.is_ok()
    }

    /// Fails unless this server and the one that has published the samples can read what the other
    /// writes.
    pub async fn agrees_with(&self, samples: &[Bytes]) -> Result<(), Mismatch> {
        let Some(written) = samples.first() else {
            return Ok(());
        };
        self.can_follow(SAMPLE_KEY, written)
            .await
            .map_err(|why| Mismatch::InItsSecrets(why.into()))?;
        for sample in samples {
            if self.writes_like(SAMPLE_KEY, sample).await {
                return Ok(());
            }
        }
        Err(Mismatch::InOwnSecrets)
    }
}

#[cfg(test)]
mod tests {
    use super::super::ciphers::Algorithm;
    use super::super::configuration::ProviderConfig;
    use super::*;

    /// `-` is identity, and a letter is a key. A capital letter has the same name and another
    /// secret.
    fn providers(letters: &str, algorithm: Algorithm) -> SecretProviders {
        let config = |letter: char| match letter {
            '-' => ProviderConfig::Identity,
            _ => ProviderConfig::Key {
                algorithm,
                name: letter.to_lowercase().collect(),
                secret: vec![letter as u8; 32],
            },
        };
        SecretProviders(Providers(
            letters
                .chars()
                .map(|letter| Provider::new(&config(letter)).into())
                .collect(),
        ))
    }

    #[tokio::test]
    async fn servers_agree_if_each_reads_what_the_other_writes_and_none_goes_back_to_plain() {
        for algorithm in [Algorithm::Secretbox, Algorithm::AesCbc] {
            for (own, other, expected) in [
                ("a-", "a-", "agrees"),
                ("-", "-", "agrees"),
                ("ab", "ba", "agrees"),
                ("a-", "-a", "agrees"),
                ("ab", "a", "agrees"),
                ("-", "a-", "cannot read"),
                ("A-", "a-", "cannot read"),
                ("a", "-a", "cannot read"),
                ("-a", "a-", "in plain"),
                ("a-", "-", "could not read"),
                ("ba", "a", "could not read"),
                ("Aa", "a", "could not read"),
            ] {
                let samples = providers(other, algorithm)
                    .samples(&[])
                    .await
                    .expect("no plugin");
                assert_eq!(
                    providers(other, algorithm).samples(&samples).await.as_ref(),
                    Some(&samples)
                );
                let said = providers(own, algorithm)
                    .agrees_with(&samples)
                    .await
                    .map_or_else(|error| error.to_string(), |()| "agrees".to_owned());
                assert!(said.contains(expected), "{own} beside {other}: {said}");
            }
        }
    }
}
