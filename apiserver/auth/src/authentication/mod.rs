//! Authentication: who sends a request.
//!
//! [`Authenticator`] asks its authenticators in upstream's order (`chain`): HTTP basic, the client
//! certificate, then for a bearer token the token file, service accounts, bootstrap tokens, OIDC
//! and the webhook. Certificates, static tokens and service account tokens that are valid need no
//! I/O.

mod basic;
pub mod bootstrap;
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

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use apiserver_registry::user::User;
use apiserver_storage::Store;
pub use chain::{Presented, Sources};
pub use failure::Failure;
pub use issuer::Issuer;
pub use legacy::LegacyClaims;
pub use service_account::Verifier;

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
    pub fn new(
        token_file: Option<&PathBuf>,
        service_accounts: Option<Verifier>,
    ) -> Result<Authenticator, Error> {
        let tokens = token_file
            .map(|path| token_file::read(path))
            .transpose()?
            .unwrap_or_default();
        Ok(Authenticator {
            tokens,
            service_accounts,
            ..Authenticator::default()
        })
    }

    /// Adds the authenticators and the anonymous access that the flags configure.
    pub fn configured(self, config: flags::Config) -> Authenticator {
        Authenticator { config, ..self }
    }

    /// Follows certificate revocations, and the OIDC keys and configuration, for ever.
    pub async fn keep(&self, store: &Store, service_account_issuer: &str) {
        let oidc = async {
            if let Some(oidc) = &self.config.oidc {
                keelson_process::supervised!("oidc", oidc.keep(service_account_issuer)).await;
            }
        };
        let revocations = keelson_process::supervised!("revocations", self.revocations.keep(store));
        tokio::join!(revocations, oidc);
    }

    pub fn accepts_bootstrap_tokens(&self) -> bool {
        self.config.has_bootstrap_tokens
    }

    pub fn service_accounts(&self) -> Option<&Verifier> {
        self.service_accounts.as_ref()
    }
}

/// Adds `system:authenticated`, as upstream's AuthenticatedGroupAdder does.
pub(crate) fn authenticated(mut user: User) -> Arc<User> {
    if user.name != User::ANONYMOUS
        && !user.in_group(User::AUTHENTICATED)
        && !user.in_group(User::UNAUTHENTICATED)
    {
        user.groups.push(User::AUTHENTICATED.to_owned());
    }
    Arc::new(user)
}

/// The key of a user's `extra` that says which certificate or token was used.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";
