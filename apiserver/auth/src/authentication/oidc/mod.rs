//! OpenID Connect: ID tokens of the issuers that `--authentication-config` or the `--oidc-*` flags
//! name.
//!
//! The file is read again when it changes. A new version replaces the old one as a whole, and only
//! if it is valid and the issuers that it adds or changes respond.

mod configuration;
mod expression;
mod jwt;
mod mapping;
mod provider;
#[cfg(test)]
mod tests;
mod validation;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use apiserver_registry::user::User;
use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use arc_swap::ArcSwap;
use clap::ValueEnum;
pub(super) use configuration::{Anonymous, ClaimRule, JwtAuthenticator};
use configuration::{Configuration, Issuer};
use futures::future::{join_all, try_join_all};
pub(super) use jwt::Algorithm;
use jwt::Jwt;
use mapping::Mapping;
use provider::Provider;
use sha2::{Digest, Sha256};

use super::authenticated;
use crate::expiring::Expiring;

/// How often the configuration file and the age of the issuers' keys are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before a reload is tried again, after a new issuer's keys could not be fetched.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const TOKEN_CACHE_CAPACITY: usize = 4096;
/// How long a verified token is cached at most, the same as upstream.
const TOKEN_CACHE_TTL_SECONDS: f64 = 10.0;

/// Authenticates OpenID Connect ID tokens from the configured issuers.
pub(super) struct Oidc {
    /// The configuration that the server started with.
    initial: Configuration,
    /// The configuration file's path and initial text, or `None` if flags were used.
    file: Option<(PathBuf, String)>,
    algorithms: Vec<Algorithm>,
    current: ArcSwap<Issuers>,
}

/// The issuers of one version of the configuration, and a cache of the tokens that were verified
/// under it.
struct Issuers {
    all: Vec<(Issuer, Mapping, Arc<Provider>)>,
    verified: Expiring<[u8; 32], Arc<User>>,
}

impl Issuers {
    /// Pairs each issuer with a key provider. An unchanged issuer keeps its provider, and so its
    /// keys, from `before`.
    fn new(compiled: Vec<(Issuer, Mapping)>, before: Option<&Issuers>) -> Issuers {
        let with_provider = |(issuer, mapping): (Issuer, Mapping)| {
            let known = before.and_then(|before| before.provider(&issuer)).cloned();
            let provider = known.unwrap_or_else(|| Provider::new(&issuer));
            (issuer, mapping, provider)
        };
        Issuers {
            all: compiled.into_iter().map(with_provider).collect(),
            verified: Expiring::new(TOKEN_CACHE_CAPACITY),
        }
    }

    fn provider(&self, issuer: &Issuer) -> Option<&Arc<Provider>> {
        self.all
            .iter()
            .map(|(_, _, provider)| provider)
            .find(|provider| provider.serves(issuer))
    }
}

impl Oidc {
    pub fn from_file(path: &Path) -> Result<Oidc, Error> {
        let text = config_file::read_text(path)?;
        let oidc = Configuration::parse(&text)
            .and_then(|initial| Oidc::new(initial, Algorithm::value_variants().into()));
        Ok(Oidc {
            file: Some((path.to_owned(), text)),
            ..oidc.map_err(|problem| Error::in_file(path, problem))?
        })
    }

    pub fn from_flags(jwt: JwtAuthenticator, algorithms: Vec<Algorithm>) -> Result<Oidc, String> {
        Oidc::new(
            Configuration {
                jwt: vec![jwt],
                ..Configuration::default()
            },
            algorithms,
        )
    }

    fn new(initial: Configuration, algorithms: Vec<Algorithm>) -> Result<Oidc, String> {
        let current =
            ArcSwap::from_pointee(Issuers::new(validation::compile(&initial, None)?, None));
        Ok(Oidc {
            initial,
            file: None,
            algorithms,
            current,
        })
    }

    /// Returns the `anonymous` section of the configuration file, if it has one.
    pub fn anonymous(&self) -> Option<&Anonymous> {
        self.initial.anonymous.as_ref()
    }

    /// Verifies an ID token and returns its user. Returns `Ok(None)` if it is not a JWT from a
    /// configured issuer.
    #[keelson_process::boxed]
    pub async fn authenticate(&self, token: &str) -> Result<Option<Arc<User>>, String> {
        let (issuers, key) = (self.current.load_full(), Sha256::digest(token).into());
        if let Some(user) = issuers.verified.get(&key) {
            return Ok(Some(user));
        }
        let Some(jwt) = Jwt::parse(token) else {
            return Ok(None);
        };
        let Some((issuer, mapping, provider)) = issuers
            .all
            .iter()
            .find(|(issuer, ..)| issuer.url == jwt.issuer())
        else {
            return Ok(None);
        };
        let invalid = |why: String| format!("oidc: verify token: oidc: {why}");
        let now = || jiff::Timestamp::now().as_duration().as_secs_f64();
        // The cheap checks come first, so that an expired token cannot cause a fetch of keys.
        jwt.seconds_left(&issuer.audiences, now())
            .map_err(invalid)?;
        let algorithm = jwt.algorithm(&self.algorithms).map_err(invalid)?;
        provider
            .verify(&jwt, algorithm)
            .await
            .map_err(|why| format!("oidc: {why}"))?;
        let user = authenticated(
            mapping
                .user(&jwt.claims)
                .map_err(|why| format!("oidc: {why}"))?,
        );
        let left = jwt
            .seconds_left(&issuer.audiences, now())
            .map_err(invalid)?;
        issuers.verified.insert(
            key,
            user.clone(),
            Duration::from_secs_f64(left.min(TOKEN_CACHE_TTL_SECONDS)),
        );
        Ok(Some(user))
    }

    /// Keeps the keys fresh and follows the file, until the future is dropped.
    pub async fn keep(&self, service_account_issuer: &str) {
        if let Err(error) = validation::compile(&self.initial, Some(service_account_issuer)) {
            tracing::error!(error, "no OIDC token is accepted");
            self.current.store(Arc::new(Issuers::new(Vec::new(), None)));
        }
        let refreshing = async {
            loop {
                let issuers = self.current.load_full();
                // Providers log their own errors.
                join_all(
                    issuers
                        .all
                        .iter()
                        .map(|(_, _, provider)| provider.refresh()),
                )
                .await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::join!(refreshing, self.follow_file(service_account_issuer));
    }

    /// Polls the configuration file, and reloads it when it changes. Each distinct error is logged
    /// once.
    async fn follow_file(&self, service_account_issuer: &str) {
        let Some((path, text)) = &self.file else {
            return;
        };
        let (mut applied, mut logged) = (text.clone(), None);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let outcome = match config_file::read_text(path) {
                Ok(text) if text == applied => Ok(()),
                Ok(text) => self
                    .reload(&text, service_account_issuer)
                    .await
                    .map(|()| applied = text),
                Err(error) => Err(error.to_string()),
            };
            let error = outcome.err();
            if error.is_some() && error != logged {
                let path = path.display();
                tracing::error!(%path, error, "cannot reload the authentication configuration, and the last one stays in use");
            }
            logged = error;
        }
    }

    /// Validates a new configuration, fetches the keys of its new issuers, and only then replaces
    /// the current one.
    async fn reload(&self, text: &str, service_account_issuer: &str) -> Result<(), String> {
        let configuration = Configuration::parse(text)?;
        if configuration.anonymous != self.initial.anonymous {
            return Err("anonymous: Forbidden: changed from initial configuration file".to_owned());
        }
        let before = self.current.load_full();
        let after = Issuers::new(
            validation::compile(&configuration, Some(service_account_issuer))?,
            Some(&before),
        );
        let new = after
            .all
            .iter()
            .filter(|(issuer, ..)| before.provider(issuer).is_none());
        let fetches: Vec<_> = new.map(|(_, _, provider)| provider.refresh()).collect();
        if let Err(error) = try_join_all(fetches).await {
            tokio::time::sleep(RETRY_DELAY).await;
            return Err(error);
        }
        tracing::info!(
            issuers = after.all.len(),
            "reloaded the authentication configuration"
        );
        self.current.store(Arc::new(after));
        Ok(())
    }
}
