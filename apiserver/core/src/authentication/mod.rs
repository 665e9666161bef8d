//! Authentication: who sends a request.
//!
//! [`Authenticator`] asks its authenticators in upstream's order (`chain`): HTTP basic, the client certificate, then for a
//! bearer token the token file, service accounts, bootstrap tokens, OIDC and the webhook. Certificates, static tokens and
//! service account tokens that are valid need no I/O.

mod basic;
mod bootstrap;
mod chain;
mod csv;
mod failure;
pub mod flags;
mod issuer;
mod legacy;
mod oidc;
pub mod requester;
mod revocation;
mod service_account;
mod token_file;
mod webhook;
pub mod x509;

use std::{collections::HashMap, path::PathBuf, sync::Arc};

pub use chain::{Presented, Sources};
pub use failure::Failure;
pub use issuer::Issuer;
pub use legacy::LegacyClaims;
pub use service_account::Verifier;

pub use crate::user::User;
use crate::{cache::Cache, cluster::Cluster, registry::Registry, storage::Store};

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

/// A request's client certificate and bearer token.
#[derive(Debug, Default, Clone, Copy)]
pub struct Credentials<'a> {
    /// The user of the verified client certificate, which is determined once for each connection.
    pub certificate: Option<&'a Arc<User>>,
    /// The token behind `Authorization: Bearer `.
    pub bearer: Option<&'a str>,
}

/// Determines the user of a request, by trying all configured authentication methods.
pub struct Authenticator {
    anonymous: Arc<User>,
    tokens: HashMap<String, Arc<User>>,
    service_accounts: Option<Verifier>,
    config: flags::Config,
    pub revocations: revocation::Revocations,
    pub failures: failure::Log,
}

impl Default for Authenticator {
    fn default() -> Authenticator {
        Authenticator {
            anonymous: Arc::new(User::anonymous()),
            tokens: HashMap::new(),
            service_accounts: None,
            config: flags::Config::default(),
            revocations: revocation::Revocations::default(),
            failures: failure::Log::default(),
        }
    }
}

impl Authenticator {
    pub fn new(token_file: Option<&PathBuf>, service_accounts: Option<Verifier>) -> Result<Authenticator, Error> {
        let tokens = token_file.map(|path| token_file::read(path)).transpose()?.unwrap_or_default();
        Ok(Authenticator { tokens, service_accounts, ..Authenticator::default() })
    }

    /// Adds the authenticators and the anonymous access that the flags configure.
    pub fn configured(self, config: flags::Config) -> Authenticator {
        Authenticator { config, ..self }
    }

    /// Runs authentication's background loops for ever: certificate revocations, bootstrap tokens, and OIDC keys and
    /// configuration.
    pub async fn keep(&self, cluster: &Cluster) {
        let oidc = async {
            if let Some(oidc) = &self.config.oidc {
                keelson_process::supervised!("oidc", oidc.keep(&cluster.settings().service_account_issuer)).await;
            }
        };
        let bootstrap_tokens = keelson_process::supervised!(
            "bootstrap-tokens",
            bootstrap::keep(cluster, self.config.has_bootstrap_tokens)
        );
        let revocations = keelson_process::supervised!("revocations", self.revocations.keep(cluster.store()));
        tokio::join!(revocations, bootstrap_tokens, oidc);
    }

    /// Returns the user of the certificate, or else of the token, or the anonymous user if there is neither. Returns
    /// `None` if the token is invalid or anonymous access is disabled.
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
        let presented = Presented { bearer: credentials.bearer, ..Presented::default() };
        self.user_of(presented, Sources { registry, cache, store, audiences: &[] }).await.ok()
    }

    /// Returns a token's user and the `audiences` for which it is valid, or `None` if it is valid for none of them.
    /// `own` lists this API server's audiences.
    pub async fn review(
        &self,
        token: &str,
        audiences: &[String],
        own: &[String],
        (registry, cache, store): (&Registry, &Cache, &Store),
    ) -> Option<(Arc<User>, Vec<String>)> {
        self.review_token(token, audiences, Sources { registry, cache, store, audiences: own }).await.ok()
    }

    pub fn service_accounts(&self) -> Option<&Verifier> {
        self.service_accounts.as_ref()
    }
}

/// Adds `system:authenticated`, as upstream's AuthenticatedGroupAdder does.
pub(crate) fn authenticated(mut user: User) -> Arc<User> {
    if user.name != User::ANONYMOUS && !user.in_group(User::AUTHENTICATED) && !user.in_group(User::UNAUTHENTICATED) {
        user.groups.push(User::AUTHENTICATED.to_owned());
    }
    Arc::new(user)
}

/// The key of a user's `extra` that says which certificate or token was used.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";
