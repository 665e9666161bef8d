//! The order in which authenticators are asked (upstream's pkg/kubeapiserver/authenticator). The
//! first that succeeds decides.

use std::sync::Arc;

use apiserver_cache::Cache;
use apiserver_registry::Registry;
use apiserver_registry::user::User;
use apiserver_storage::Store;

use super::x509::ClientCertificate;
use super::{Authenticator, Failure, bootstrap};

const INVALID_TOKEN: &str = "invalid bearer token";

/// The credentials of a request.
#[derive(Default, Clone, Copy)]
pub struct Presented<'a> {
    /// What follows `Authorization: Basic `.
    pub basic: Option<&'a str>,
    pub certificate: Option<&'a ClientCertificate>,
    pub bearer: Option<&'a str>,
    /// The bearer token that a WebSocket client sent as a subprotocol.
    pub protocol: Option<&'a str>,
    pub path: &'a str,
}

/// The parts of the server that authenticators read, for instance to look up ServiceAccounts and
/// Secrets.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    pub registry: &'a Registry,
    pub cache: &'a Cache,
    pub store: &'a Store,
    /// The token audiences that this API server accepts.
    pub audiences: &'a [String],
}

impl Authenticator {
    /// Tries each authenticator in order, and returns the first user found. A request without
    /// credentials is anonymous where that is allowed, but one with invalid credentials never is.
    pub async fn user_of(
        &self,
        presented: Presented<'_>,
        sources: Sources<'_>,
    ) -> Result<Arc<User>, Failure> {
        let mut failure = Failure::default();
        // The optional authenticators' futures are boxed, so that they do not enlarge the future of
        // every request.
        if let (Some(passwords), Some(encoded)) = (&self.config.passwords, presented.basic)
            && let Some(user) = failure.note(Box::pin(passwords.authenticate(encoded)).await)
        {
            return Ok(user);
        }
        if let Some(certificate) = presented.certificate {
            self.revocations.load_once(sources.store).await?;
            if let Some(user) = failure.note(self.revocations.user_of(certificate)) {
                return Ok(user);
            }
        }
        for token in [presented.bearer, presented.protocol].into_iter().flatten() {
            if let Some(user) = self.tokens.get(token) {
                return Ok(user.clone());
            }
            if let Some(verifier) = &self.service_accounts
                && let Some(user) = verifier
                    .authenticate(token, sources.registry, sources.cache, sources.store)
                    .await
            {
                self.revocations.check_token(&user, sources.store).await?;
                return Ok(user);
            }
            if let Some((user, _)) = failure.note(
                Box::pin(self.try_optional_authenticators(token, sources.audiences, sources)).await,
            ) {
                return Ok(user);
            }
        }
        match failure.is_empty() && self.config.anonymous.allows(presented.path) {
            true => Ok(self.anonymous.clone()),
            false => Err(failure),
        }
    }

    /// Authenticates a token for a TokenReview. Returns its user, and the `wanted` audiences for
    /// which it is valid.
    pub async fn review_token(
        &self,
        token: &str,
        wanted: &[String],
        sources: Sources<'_>,
    ) -> Result<(Arc<User>, Vec<String>), Failure> {
        let shared = intersection(wanted, sources.audiences);
        if let Some(user) = self.tokens.get(token).filter(|_| !shared.is_empty()) {
            return Ok((user.clone(), shared));
        }
        if let Some(verifier) = &self.service_accounts
            && let Some(found) = verifier
                .review(
                    token,
                    wanted,
                    sources.registry,
                    sources.cache,
                    sources.store,
                )
                .await
        {
            self.revocations
                .check_token(&found.0, sources.store)
                .await?;
            return Ok(found);
        }
        self.try_optional_authenticators(token, wanted, sources)
            .await
    }

    /// Tries bootstrap tokens, OIDC and the webhook, as far as they are enabled. Returns the user
    /// and the valid `wanted` audiences.
    async fn try_optional_authenticators(
        &self,
        token: &str,
        wanted: &[String],
        sources: Sources<'_>,
    ) -> Result<(Arc<User>, Vec<String>), Failure> {
        let mut failure = Failure::new(INVALID_TOKEN);
        // Bootstrap and OIDC tokens are for this API only.
        let shared = intersection(wanted, sources.audiences);
        if !shared.is_empty() {
            if self.config.has_bootstrap_tokens
                && let Some(user) =
                    bootstrap::authenticate(token, sources.registry, sources.cache, sources.store)
                        .await
            {
                return Ok((user, shared));
            }
            if let Some(oidc) = &self.config.oidc
                && let Some(Some(user)) =
                    failure.note(oidc.authenticate(token).await.map_err(Failure::new))
            {
                return Ok((user, shared));
            }
        }
        if let Some(webhook) = &self.config.webhook
            && let Some(Some((user, named))) =
                failure.note(webhook.authenticate(token, wanted).await)
        {
            let audiences = if named.is_empty() {
                shared
            } else {
                intersection(wanted, &named)
            };
            if !audiences.is_empty() {
                return Ok((user, audiences));
            }
        }
        Err(failure)
    }
}

fn intersection(wanted: &[String], given: &[String]) -> Vec<String> {
    wanted
        .iter()
        .filter(|audience| given.contains(audience))
        .cloned()
        .collect()
}
