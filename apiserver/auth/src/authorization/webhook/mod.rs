//! The Webhook mode: another server is sent a SubjectAccessReview, and may allow, deny or have no
//! opinion.

mod conditions;
mod review;

use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use apiserver_registry::user::User;
use bytes::Bytes;
use sha2::{Digest, Sha256};

pub(super) use self::conditions::MatchConditions;
pub(super) use self::review::Version;
use super::{Outcome, Verdict};
use crate::expiring::Expiring;
use crate::request_info::RequestInfo;

pub(super) const MAX_TIMEOUT: Duration = Duration::from_secs(30);
const CACHE_CAPACITY: usize = 8192;
/// Caps the cache's TTL at a year, so that computing the expiry cannot overflow.
const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How an authorization webhook is called, and how its responses and failures are treated.
pub(super) struct Settings {
    /// The webhook's name in the log.
    pub name: String,
    pub version: Version,
    /// The time limit for one review, including retries.
    pub timeout: Duration,
    /// How long a response that allows a request is cached. Zero disables that.
    pub authorized_ttl: Duration,
    pub unauthorized_ttl: Duration,
    pub on_failure: Verdict,
    pub conditions: MatchConditions,
}

/// An authorizer that sends SubjectAccessReviews to another server, and caches the responses.
pub(super) struct Webhook {
    server: ConfiguredWebhook,
    settings: Settings,
    /// The cached outcomes, keyed by the review's SHA-256 so that a client's long names take no
    /// memory.
    responses: Expiring<[u8; 32], Outcome>,
}

impl Webhook {
    pub fn new(server: ConfiguredWebhook, settings: Settings) -> Webhook {
        Webhook {
            server,
            settings,
            responses: Expiring::new(CACHE_CAPACITY),
        }
    }

    /// Returns the webhook's outcome, or the verdict of its failure policy if the call fails.
    pub async fn authorize(&self, user: &User, info: &RequestInfo<'_>) -> Outcome {
        self.ask(user, info).await.unwrap_or_else(|error| {
            tracing::warn!(
                webhook = self.settings.name,
                error,
                "the authorization webhook failed"
            );
            Outcome {
                verdict: self.settings.on_failure,
                reason: None,
                error: Some(error),
            }
        })
    }

    /// Returns the cached outcome, or calls the webhook and caches it. Has no opinion if a match
    /// condition is false.
    #[keelson_process::boxed]
    async fn ask(&self, user: &User, info: &RequestInfo<'_>) -> Result<Outcome, String> {
        let spec = review::spec(user, info);
        if !self.settings.conditions.hold(&spec)? {
            return Ok(Outcome::new(Verdict::NoOpinion, ""));
        }
        let request = Bytes::from(review::request(spec, self.settings.version).to_string());
        let key: [u8; 32] = Sha256::digest(&request).into();
        if let Some(outcome) = self.responses.get(&key) {
            return Ok(outcome);
        }
        let outcome = review::outcome(
            &self
                .server
                .post(request, self.settings.timeout)
                .await
                .map_err(|error| error.to_string())?,
        )?;
        let time = if outcome.is_allowed() {
            self.settings.authorized_ttl
        } else {
            self.settings.unauthorized_ttl
        };
        if !time.is_zero() {
            self.responses
                .insert(key, outcome.clone(), time.min(MAX_TTL));
        }
        Ok(outcome)
    }
}
