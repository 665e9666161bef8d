//! The account at the ACME server, which all namespaces share.

use std::collections::HashMap;

use instant_acme::{Account, ExternalAccountKey, NewAccount};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::{Api, Client, DeleteOptions};
use keelson_process::BoxError;
use keelson_routing::published::NAMESPACE;

use super::http::Http;
use super::record::named;
use super::settings::Server;

const KEY: &str = "account.json";

pub struct Accounts {
    secrets: Api<Secret>,
    /// The credentials of those that could not be stored yet: the key of an external account may be
    /// good only once. Locked while an account is read or made, so that there is one.
    unsaved: tokio::sync::Mutex<HashMap<String, Vec<u8>>>,
}

impl Accounts {
    pub fn new(client: &Client) -> Accounts {
        Accounts {
            secrets: client.namespaced(NAMESPACE),
            unsaved: Default::default(),
        }
    }

    /// The account in the Secret of this name, which is made if there is none.
    pub async fn open(
        &self,
        name: &str,
        server: &Server,
        http: &Http,
    ) -> Result<Account, BoxError> {
        let stored = self.credentials(name, server, http).await?;
        // The parser's error may quote the key.
        let credentials = serde_json::from_slice(&stored).map_err(|_| {
            format!(
                "the Secret {NAMESPACE}/{name} has no ACME account. An administrator can delete it"
            )
        })?;
        Ok(Account::builder_with_http(Box::new(http.clone()))
            .from_credentials(credentials)
            .await?)
    }

    async fn credentials(
        &self,
        name: &str,
        server: &Server,
        http: &Http,
    ) -> Result<Vec<u8>, BoxError> {
        let mut unsaved = self.unsaved.lock().await;
        if let Some(secret) = self.secrets.find(name).await? {
            unsaved.remove(name);
            return Ok(secret
                .data
                .and_then(|mut data| data.remove(KEY))
                .unwrap_or_default()
                .0);
        }
        let credentials = match unsaved.get(name) {
            Some(credentials) => credentials.clone(),
            None => register(server, http).await?,
        };
        unsaved.insert(name.to_owned(), credentials.clone());
        let data = [(KEY.to_owned(), ByteString(credentials.clone()))];
        self.secrets
            .create(&Secret {
                data: Some(data.into()),
                ..named(name)
            })
            .await?;
        unsaved.remove(name);
        Ok(credentials)
    }

    /// For an account that the server no longer knows. The next order makes another.
    pub async fn discard(&self, name: &str) {
        // If it stays, the next order fails in the same way and tries again.
        let _ = self.secrets.delete(name, &DeleteOptions::default()).await;
    }
}

async fn register(server: &Server, http: &Http) -> Result<Vec<u8>, BoxError> {
    let binding = server
        .binding
        .clone()?
        .map(|(id, key)| ExternalAccountKey::new(id, &key));
    let contact = server.email.as_ref().map(|email| format!("mailto:{email}"));
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let builder = Account::builder_with_http(Box::new(http.clone()));
    let (_, credentials) = builder
        .create(&new, server.directory.clone(), binding.as_ref())
        .await?;
    Ok(serde_json::to_vec(&credentials)?)
}
