//! Who is it? Client certificates, service-account tokens and the static token file.
//!
//! [`Authenticator`] answers without I/O: certificates were verified by the TLS layer, keys are in memory, and what a
//! service-account token is bound to is looked up in the watch cache. Only before it refuses a token for what the cache
//! does not hold does it ask the store.

pub(crate) mod flags;
mod issuer;
mod legacy;
mod service_account;
mod token_file;

use std::{collections::HashMap, path::PathBuf, sync::Arc};

use keelson_process::identity::Identity;

pub use issuer::Issuer;
pub use legacy::LegacyClaims;
pub use service_account::Verifier;

pub use crate::user::User;
use crate::{cache::Cache, registry::Registry, storage::Store};

/// A key or token file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, std::io::Error),
    #[error("{0} holds no usable key: {1}")]
    Key(PathBuf, String),
    #[error("{path} line {line}: expected token,user,uid[,\"group1,group2\"]")]
    TokenFile { path: PathBuf, line: usize },
}

/// What a request shows of its sender.
#[derive(Debug, Default, Clone, Copy)]
pub struct Credentials<'a> {
    /// The user of the verified client certificate, worked out once a connection.
    pub certificate: Option<&'a Arc<User>>,
    /// The token behind `Authorization: Bearer `.
    pub bearer: Option<&'a str>,
}

pub struct Authenticator {
    anonymous: Arc<User>,
    tokens: HashMap<String, Arc<User>>,
    service_accounts: Option<Verifier>,
}

impl Authenticator {
    pub fn new(token_file: Option<&PathBuf>, service_accounts: Option<Verifier>) -> Result<Authenticator, Error> {
        let tokens = match token_file {
            Some(path) => token_file::read(path)?,
            None => HashMap::new(),
        };
        Ok(Authenticator { anonymous: Arc::new(User::anonymous()), tokens, service_accounts })
    }

    pub(crate) fn configured(self, _config: flags::Config) -> Authenticator {
        self
    }

    /// Runs for as long as the server serves.
    pub(crate) async fn keep(&self, _cluster: &crate::cluster::Cluster) {
        std::future::pending::<()>().await;
    }

    /// The user of a verified client certificate: CN is the name, O are the groups.
    pub fn certificate_user(identity: Identity) -> Arc<User> {
        let mut groups = identity.organizations;
        groups.push(User::AUTHENTICATED.to_owned());
        Arc::new(User { name: identity.common_name, groups, ..User::default() })
    }

    /// None: a token that is nobody's. Who shows nothing is anonymous. A good certificate is enough on its own, as upstream's
    /// union of authenticators has it.
    pub async fn authenticate(
        &self,
        credentials: Credentials<'_>,
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<Arc<User>> {
        if let Some(user) = credentials.certificate {
            return Some(user.clone());
        }
        let Some(token) = credentials.bearer else { return Some(self.anonymous.clone()) };
        if let Some(user) = self.tokens.get(token) {
            return Some(user.clone());
        }
        self.service_accounts.as_ref()?.authenticate(token, registry, cache, store).await
    }

    /// Whose token it is, if it is meant for one of the audiences, and for which of them. `own` are those of this API,
    /// which the static tokens are for.
    pub async fn review(
        &self,
        token: &str,
        audiences: &[String],
        own: &[String],
        (registry, cache, store): (&Registry, &Cache, &Store),
    ) -> Option<(Arc<User>, Vec<String>)> {
        if let Some(user) = self.tokens.get(token) {
            let meant: Vec<String> = audiences.iter().filter(|audience| own.contains(audience)).cloned().collect();
            return (!meant.is_empty()).then(|| (user.clone(), meant));
        }
        self.service_accounts.as_ref()?.review(token, audiences, registry, cache, store).await
    }

    pub fn service_accounts(&self) -> Option<&Verifier> {
        self.service_accounts.as_ref()
    }
}
