//! What is remembered of the certificate that one namespace wants for one set of hosts: a Secret in
//! `kube-system`, which neither tenants nor nodes can read.
//!
//! It is a write-ahead log. An order is recorded before it is proved, a TXT record before it is
//! created, and a key before its certificate is asked for. So the next leader can finish or undo
//! whatever was begun. Fields may be added, and none may change its meaning.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::{Api, Client, DeleteOptions, Error, ListOptions, Patch};
use keelson_routing::published::NAMESPACE;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::time::Time;

/// Its value is the namespace that wants the certificate.
const LABEL: &str = "keelson.dev/acme-order-of";
const KEY: &str = "order.json";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub namespace: String,
    pub hosts: Vec<String>,
    /// When the ACME server was last turned to.
    pub attempted: Time,
    /// When recent orders were placed, and when recent certificates came.
    pub ordered: Vec<Time>,
    pub issued: Vec<Time>,
    pub first_issued: Option<Time>,
    pub order: Option<OpenOrder>,
    pub certificate: Option<Kept>,
    /// The responses to HTTP-01 challenges, by their tokens.
    pub tokens: BTreeMap<String, String>,
    /// The TXT records that may exist at a DNS provider.
    pub txt: BTreeSet<Txt>,
    /// Since when HTTP-01 has been failing, for hosts that may use DNS-01 instead.
    pub http_failing_since: BTreeMap<String, Time>,
    /// The hosts for which HTTP-01 has been given up until the next certificate is issued.
    pub by_dns: BTreeSet<String>,
    pub failure: Option<Failure>,
    /// A CA's odd dates must not cause order after order.
    pub next_order: Time,
    /// The stored copy is behind.
    #[serde(skip)]
    pub is_unsaved: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenOrder {
    pub url: String,
    /// The name of the Secret of the account that placed it.
    pub account: String,
    /// The server has been told to validate, so the proofs must stay.
    pub is_submitted: bool,
    /// PEM. With it, a certificate may have been issued.
    pub key: Option<String>,
}

/// A certificate on its way to its Secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Kept {
    pub chain: String,
    pub key: String,
    pub expires: Time,
    /// When all of them had it last.
    pub stored: Option<Time>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Txt {
    /// The name of the Secret with the credentials, and which of its domains has the record.
    pub provider: String,
    pub domain: String,
    pub name: String,
    pub value: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    pub why: String,
    /// The number of consecutive failures.
    pub count: usize,
    /// The end of the back-off, which holds for as long as `inputs` are the same.
    pub until: Time,
    pub inputs: String,
    /// The server's own, which no edit shortens.
    pub retry_after: Time,
}

/// `ordered` is the directory and the hosts. The Secret's name plays no part, so naming another
/// costs no certificate.
pub fn name(namespace: &str, ordered: &str) -> String {
    format!(
        "keelson-acme-order-{}",
        hex::encode(&Sha256::digest(format!("{namespace} {ordered}"))[..16])
    )
}

/// All records by their names. Only the leader writes them, so they are read once. Memory is ahead
/// while a write fails.
pub struct Records {
    secrets: Api<Secret>,
    all: Mutex<BTreeMap<String, Record>>,
}

impl Records {
    pub fn new(client: &Client) -> Records {
        Records {
            secrets: client.namespaced(NAMESPACE),
            all: Mutex::default(),
        }
    }

    /// From the store, because a cache may lack the last leader's last write.
    pub async fn load(&self) -> Result<(), Error> {
        for secret in self.secrets.list(&ListOptions::labels(LABEL)).await?.items {
            let name = secret.metadata.name.unwrap_or_default();
            match secret
                .data
                .and_then(|data| serde_json::from_slice(&data.get(KEY)?.0).ok())
            {
                Some(record) => drop(self.lock().insert(name, record)),
                None => tracing::warn!(
                    name,
                    "ignoring a record of an ACME order that cannot be read"
                ),
            }
        }
        Ok(())
    }

    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.all.lock()
    }

    pub fn get(&self, name: &str) -> Record {
        self.lock().get(name).cloned().unwrap_or_default()
    }

    /// Changes a record in memory only. [`Records::save`] stores it.
    pub fn change(&self, name: &str, change: impl FnOnce(&mut Record)) {
        if let Some(record) = self.lock().get_mut(name) {
            change(record);
            record.is_unsaved = true;
        }
    }

    pub async fn save(&self, name: &str) -> Result<(), Error> {
        let record = self.get(name);
        let data = BTreeMap::from([(
            KEY.to_owned(),
            ByteString(json!(record).to_string().into_bytes()),
        )]);
        match self
            .secrets
            .patch(name, &Patch::Merge(json!({ "data": data })))
            .await
        {
            Err(error) if error.is_not_found() => {
                let mut secret = Secret {
                    data: Some(data),
                    ..named(name)
                };
                secret.metadata.labels = Some([(LABEL.to_owned(), record.namespace)].into());
                self.secrets.create(&secret).await?
            }
            outcome => outcome?,
        };
        self.lock()
            .entry(name.to_owned())
            .and_modify(|record| record.is_unsaved = false);
        Ok(())
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let outcome = self.secrets.delete(name, &DeleteOptions::default()).await;
        outcome.or_else(|error| {
            if error.is_not_found() {
                Ok(())
            } else {
                Err(error)
            }
        })?;
        self.lock().remove(name);
        Ok(())
    }
}

pub fn named(name: &str) -> Secret {
    let mut secret = Secret::default();
    secret.metadata.name = Some(name.to_owned());
    secret
}
