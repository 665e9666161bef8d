//! `--authentication-token-webhook-config-file`: another server says whose a token is, by a
//! TokenReview.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};

use super::{Failure, authenticated};
use crate::expiring::Expiring;

/// How long a call to the webhook may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the calls to the webhook that are in flight, because anybody can send tokens.
const MAX_CONCURRENT_REVIEWS: usize = 64;
/// How long a review waits for a free slot before the request gets 429.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
const CACHE_CAPACITY: usize = 4096;

/// A review's result: the user and the audiences that the webhook named, or `None` if it does not
/// know the token.
type Reviewed = Option<(Arc<User>, Vec<String>)>;

/// Authenticates bearer tokens by sending TokenReviews to a webhook, and caches the results.
pub(super) struct TokenWebhook {
    webhook: ConfiguredWebhook,
    api_version: String,
    time_to_live: Duration,
    /// Requests with the same token wait for one review. One that ends in an error leaves its cell
    /// empty.
    reviews: Expiring<[u8; 32], Arc<OnceCell<Reviewed>>>,
    in_flight: Semaphore,
}

impl TokenWebhook {
    pub fn new(webhook: ConfiguredWebhook, version: &str, time_to_live: Duration) -> TokenWebhook {
        let api_version = format!("authentication.k8s.io/{version}");
        let (reviews, in_flight) = (
            Expiring::new(CACHE_CAPACITY),
            Semaphore::new(MAX_CONCURRENT_REVIEWS),
        );
        TokenWebhook {
            webhook,
            api_version,
            time_to_live,
            reviews,
            in_flight,
        }
    }

    /// Returns the webhook's result for a token, from the cache if possible. Concurrent requests
    /// share one call.
    #[keelson_process::boxed]
    pub async fn authenticate(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Reviewed, Failure> {
        let spec = json!({ "token": token, "audiences": audiences });
        let body = json!({ "apiVersion": self.api_version, "kind": "TokenReview", "metadata": {}, "spec": spec });
        let body = body.to_string();
        let key = Sha256::digest(&body).into();
        let cell = self.reviews.get(&key).unwrap_or_else(|| {
            let cell = Arc::new(OnceCell::new());
            self.reviews.insert(key, cell.clone(), self.time_to_live);
            cell
        });
        let reviewed = tokio::time::timeout(
            QUEUE_TIMEOUT + TIMEOUT,
            cell.get_or_try_init(|| self.review(body)),
        )
        .await;
        reviewed
            .map_err(|_| Failure::new("the authentication webhook does not respond"))?
            .cloned()
    }

    /// Waits for a free slot, posts the TokenReview in `body`, and parses the response.
    async fn review(&self, body: String) -> Result<Reviewed, Failure> {
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, self.in_flight.acquire()).await;
        let _permit = permit.map_err(|_| {
            Failure::temporary("too many tokens wait for the authentication webhook")
        })?;
        let response = self
            .webhook
            .post(body.into(), TIMEOUT)
            .await
            .map_err(|error| Failure::new(error.to_string()))?;
        let review: Value = serde_json::from_slice(&response).map_err(|error| {
            Failure::new(format!(
                "the authentication webhook's response is not JSON: {error}"
            ))
        })?;
        parse_status(review.sub("status")).map_err(Failure::new)
    }
}

/// Reads the user and audiences from a TokenReview's status. Fails if the webhook reports an error
/// or names no user.
fn parse_status(status: &Value) -> Result<Reviewed, &str> {
    if status.flag("authenticated") != Some(true) {
        return Some(status.text("error"))
            .filter(|error| !error.is_empty())
            .map_or(Ok(None), Err);
    }
    let (named, extra) = (status.sub("user"), status.at(&["user", "extra"]));
    if named.text("username").is_empty() {
        return Err("the authentication webhook accepted the token and named no user");
    }
    let list =
        |owner: &Value, field: &str| owner.strings(field).map(str::to_owned).collect::<Vec<_>>();
    let keys = named
        .map("extra")
        .into_iter()
        .flat_map(|extra| extra.keys());
    let user = User {
        name: named.text("username").to_owned(),
        uid: named.text("uid").to_owned(),
        groups: list(named, "groups"),
        extra: keys
            .map(|key| (key.clone(), list(extra, key)))
            .collect::<BTreeMap<_, _>>(),
    };
    Ok(Some((authenticated(user), list(status, "audiences"))))
}
