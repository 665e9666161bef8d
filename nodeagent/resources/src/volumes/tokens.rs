//! Service-account tokens for pods: asked for when needed, kept while they are good, renewed before
//! they are not.
//!
//! A token is bound to its pod (TokenRequest API): it dies with it. It is renewed when 80 % of its
//! life is over, and after a day at the latest, as upstream does it.
//!
//! A token that was issued under a wrong clock is invalid once that is corrected. So all are
//! renewed when this machine's clock is set, and every minute while the API server's differs from
//! it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::{
    BoundObjectReference, TokenRequest as Request, TokenRequestSpec,
};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use keelson_client::Client;
use keelson_client::offline::Folder;
use parking_lot::Mutex;

use super::payload::TokenRequest;
use crate::environment::ConfigError;
use crate::spec;
use crate::time::later;

/// The age at which a token is renewed, however long it is valid.
const MAX_USE_TIME: SignedDuration = SignedDuration::from_hours(24);
/// The clock difference that the API server tolerates when it validates a token.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(60);
/// A saved token may have expired, so it is replaced this soon after a server responds again.
const SAVED_USE_TIME: SignedDuration = SignedDuration::from_secs(20);
/// Interval between checks whether the wall clock has jumped.
const CLOCK_CHECK_PERIOD: Duration = Duration::from_secs(4);

/// Requests and caches the service account tokens of all pods on the node. Cheap to clone.
#[derive(Clone)]
pub struct Tokens {
    client: Client,
    /// The cached tokens by pod UID.
    issued: Arc<Mutex<HashMap<String, HashMap<TokenRequest, Issued>>>>,
}

/// A cached token, with the times of its request and its renewal.
#[derive(Clone, Debug)]
struct Issued {
    token: String,
    renew_at: Timestamp,
    asked: Clocks,
}

impl Issued {
    /// Returns when the token must be renewed. That time is in the past if the wall clock has
    /// jumped since the request.
    fn due(&self, now: Clocks) -> Timestamp {
        if now.was_set_since(self.asked) {
            Timestamp::UNIX_EPOCH
        } else {
            self.renew_at
        }
    }
}

/// Simultaneous readings of the wall clock and the monotonic clock, for detecting jumps of the wall
/// clock.
#[derive(Clone, Copy, Debug)]
struct Clocks {
    wall: Timestamp,
    monotonic: Instant,
}

impl Clocks {
    fn now() -> Clocks {
        Clocks {
            wall: Timestamp::now(),
            monotonic: Instant::now(),
        }
    }

    /// Returns true if the wall clock has jumped by more than [`MAX_CLOCK_SKEW`] since `earlier`,
    /// which includes a suspend of the machine.
    fn was_set_since(self, earlier: Clocks) -> bool {
        let passed = self
            .monotonic
            .saturating_duration_since(earlier.monotonic)
            .as_secs_f64();
        (self.wall.duration_since(earlier.wall).as_secs_f64() - passed).abs()
            > MAX_CLOCK_SKEW.as_secs_f64()
    }
}

impl Tokens {
    pub fn new(client: Client) -> Tokens {
        Tokens {
            client,
            issued: Arc::default(),
        }
    }

    /// Returns the cached token for a pod's volume, or requests a new one if there is none or it is
    /// due for renewal.
    #[keelson_process::boxed]
    pub async fn get(&self, pod: &Pod, request: &TokenRequest) -> Result<String, ConfigError> {
        let known = self
            .issued
            .lock()
            .get(spec::uid(pod))
            .and_then(|tokens| tokens.get(request))
            .cloned();
        match known {
            Some(known) if known.due(Clocks::now()) > Timestamp::now() => Ok(known.token),
            _ => self.issue_and_cache(pod, request).await,
        }
    }

    /// Like [`Tokens::get`], but returns the token that was last saved in `folder` while the node
    /// is offline.
    pub async fn get_or_saved(
        &self,
        pod: &Pod,
        request: &TokenRequest,
        folder: &Arc<Folder>,
    ) -> Result<String, ConfigError> {
        let seconds = request.expiration_seconds.to_string();
        let token = folder
            .remember(
                &["token", &seconds, &request.audience],
                self.get(pod, request),
            )
            .await?;
        let (asked, mut issued) = (Clocks::now(), self.issued.lock());
        let own = issued.entry(spec::uid(pod).to_owned()).or_default();
        if own
            .get(request)
            .is_none_or(|known| known.due(asked) <= asked.wall)
        {
            let renew_at = later(asked.wall, SAVED_USE_TIME);
            own.insert(
                request.clone(),
                Issued {
                    token: token.clone(),
                    renew_at,
                    asked,
                },
            );
        }
        Ok(token)
    }

    /// When the first of the pod's tokens is due for renewal.
    pub fn renew_at(&self, pod_uid: &str) -> Option<Timestamp> {
        let now = Clocks::now();
        self.issued
            .lock()
            .get(pod_uid)?
            .values()
            .map(|issued| issued.due(now))
            .min()
    }

    /// Calls `wake` with the uid of each pod that has tokens, when the clock was set: their timers
    /// do not notice. Never returns.
    pub async fn follow_clock<Woken: Future<Output = ()>>(&self, wake: impl Fn(String) -> Woken) {
        let mut before = Clocks::now();
        loop {
            keelson_process::next_poll(CLOCK_CHECK_PERIOD).await;
            let now = Clocks::now();
            if now.was_set_since(before) {
                tracing::info!("the clock was set, so the tokens of pods are renewed");
                let uids: Vec<String> = self.issued.lock().keys().cloned().collect();
                for uid in uids {
                    wake(uid).await;
                }
                before = now;
            }
        }
    }

    /// Drops the cached tokens of a pod that has ended.
    pub fn forget(&self, pod_uid: &str) {
        self.issued.lock().remove(pod_uid);
    }

    async fn issue_and_cache(
        &self,
        pod: &Pod,
        request: &TokenRequest,
    ) -> Result<String, ConfigError> {
        let asked = Clocks::now();
        let (token, expires) = self.issue(pod, request).await?;
        let issued = Issued {
            token: token.clone(),
            renew_at: renewal_time(Timestamp::now(), issued_at(&token), expires),
            asked,
        };
        self.issued
            .lock()
            .entry(spec::uid(pod).to_owned())
            .or_default()
            .insert(request.clone(), issued);
        Ok(token)
    }

    /// Requests a token bound to the pod from the API server, and returns it with its expiry time.
    /// The cache is not used.
    pub async fn issue(
        &self,
        pod: &Pod,
        request: &TokenRequest,
    ) -> Result<(String, Timestamp), ConfigError> {
        let account = spec::spec(pod)
            .service_account_name
            .as_deref()
            .filter(|name| !name.is_empty());
        let account = account.unwrap_or("default");
        let audiences = (!request.audience.is_empty()).then(|| vec![request.audience.clone()]);
        let body = Request {
            spec: Some(TokenRequestSpec {
                attestations: None,
                audiences: Some(audiences.unwrap_or_default()),
                expiration_seconds: Some(request.expiration_seconds),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".to_owned()),
                    kind: Some("Pod".to_owned()),
                    name: pod.metadata.name.clone(),
                    uid: pod.metadata.uid.clone(),
                }),
            }),
            ..Request::default()
        };
        let accounts = self
            .client
            .namespaced::<ServiceAccount>(spec::namespace(pod));
        let response: Request = accounts
            .create_subresource(account, "token", &body)
            .await
            .map_err(|error| ConfigError(format!("failed to fetch token: {error}")))?;
        let (token, expires) = response
            .status
            .and_then(|status| Some((status.token?, status.expiration_timestamp?.0)))
            .ok_or_else(|| {
                ConfigError(
                    "failed to fetch token: the API server's response has no token".to_owned(),
                )
            })?;
        Ok((token, expires))
    }
}

/// Returns a JWT's `iat` claim: the time of issue by the API server's clock.
fn issued_at(token: &str) -> Option<Timestamp> {
    let claims: serde_json::Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
    Timestamp::from_second(claims["iat"].as_i64()?).ok()
}

/// Returns when to renew a token: after 80 % of its life and within a day, or after a minute if the
/// clocks disagree. `received` is by this machine's clock, and the other times are by the API
/// server's.
fn renewal_time(received: Timestamp, issued: Option<Timestamp>, expires: Timestamp) -> Timestamp {
    if issued.is_some_and(|issued| issued.duration_since(received).abs() > MAX_CLOCK_SKEW) {
        return later(received, MAX_CLOCK_SKEW);
    }
    later(
        received,
        (expires.duration_since(received) * 4 / 5).min(MAX_USE_TIME),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_renewed_at_four_fifths_of_their_life_or_after_a_day() {
        let issued = Timestamp::UNIX_EPOCH;
        for (life, want) in [(3600, 2880), (3607, 2885), (365 * 86400, 86400)] {
            let expires = later(issued, SignedDuration::from_secs(life));
            assert_eq!(
                renewal_time(issued, Some(issued), expires).as_second(),
                want,
                "a life of {life} s"
            );
        }
    }

    #[test]
    fn a_token_of_a_server_with_another_clock_is_kept_for_a_minute() {
        for ahead in [-86400, 86400] {
            let token = format!(
                "e30.{}.x",
                URL_SAFE_NO_PAD.encode(format!(r#"{{"iat":{ahead}}}"#))
            );
            let expires = later(
                Timestamp::UNIX_EPOCH,
                SignedDuration::from_secs(ahead + 3600),
            );
            assert_eq!(
                renewal_time(Timestamp::UNIX_EPOCH, issued_at(&token), expires).as_second(),
                60
            );
        }
    }

    #[test]
    fn a_token_is_due_once_the_clock_was_set_either_way() {
        let asked = Clocks::now();
        let after = |seconds| later(asked.wall, SignedDuration::from_secs(seconds));
        let issued = Issued {
            token: String::new(),
            renew_at: after(2880),
            asked,
        };
        for (by_the_wall, is_due) in [
            (600, false),
            (630, false),
            (1200, true),
            (0, true),
            (-86400, true),
        ] {
            let now = Clocks {
                wall: after(by_the_wall),
                monotonic: asked.monotonic + Duration::from_secs(600),
            };
            assert_eq!(issued.due(now) <= now.wall, is_due, "{by_the_wall}");
        }
    }
}
