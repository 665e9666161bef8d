//! An issuer's signing keys, found by OpenID Connect discovery.
//!
//! They are fetched at the start, every few minutes, and when a token is signed by none of them.
//! Anybody can send such a token, so those fetches are rate-limited. While the issuer is down, the
//! last keys count.

use std::sync::Arc;
use std::time::Duration;

use apiserver_outbound::{Access, Client, Destination, body, in_words};
use apiserver_validation::fields::Fields;
use arc_swap::ArcSwapOption;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use keelson_formats::host::without_brackets;
use keelson_process::TokenBucket;
use keelson_process::identity::Trust;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::{Position, Url};

use super::configuration::Issuer;
use super::jwt::{Algorithm, Jwt, Key};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the keys are fetched again, which bounds how long a withdrawn key is accepted while
/// the issuer is reachable.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How many fetches tokens with an unknown key may cause in a burst. After that, one is allowed in
/// each [`RETRY_INTERVAL`].
const ON_DEMAND_FETCH_BURST: u32 = 5;
const MAX_DOCUMENT_BYTES: usize = 1 << 20;
const MAX_KEYS: usize = 100;
const MAX_REDIRECTS: usize = 5;

/// Fetches and caches one issuer's signing keys.
pub struct Provider {
    issuer: Issuer,
    keys: ArcSwapOption<Vec<Key>>,
    /// The result of the last fetch. It is locked during a fetch.
    last: Arc<Mutex<Option<Fetch>>>,
    on_demand: parking_lot::Mutex<TokenBucket<Instant>>,
}

/// When a fetch of the keys ended, and its error if it failed.
struct Fetch {
    ended: Instant,
    error: Option<String>,
}

impl Provider {
    pub fn new(issuer: &Issuer) -> Arc<Provider> {
        let on_demand = parking_lot::Mutex::default();
        Arc::new(Provider {
            issuer: issuer.clone(),
            keys: ArcSwapOption::empty(),
            last: Arc::default(),
            on_demand,
        })
    }

    /// Returns true if `other` has the same URLs and CA, so that this provider can be reused for
    /// it.
    pub fn serves(&self, other: &Issuer) -> bool {
        let own = &self.issuer;
        (&own.url, &own.discovery_url, &own.certificate_authority)
            == (
                &other.url,
                &other.discovery_url,
                &other.certificate_authority,
            )
    }

    /// Verifies the token's signature. If no cached key matches, fetches the keys again within a
    /// rate limit, and retries.
    pub async fn verify(
        self: &Arc<Self>,
        jwt: &Jwt<'_>,
        algorithm: Algorithm,
    ) -> Result<(), String> {
        let is_signed = || {
            self.keys
                .load()
                .as_ref()
                .is_some_and(|keys| jwt.is_signed_by(keys, algorithm))
        };
        let asked = Instant::now();
        if is_signed() {
            return Ok(());
        }
        // Requests that waited for the same fetch need no second one.
        let is_needed = |last: &Fetch| {
            last.ended <= asked
                && self
                    .on_demand
                    .lock()
                    .take(ON_DEMAND_FETCH_BURST, RETRY_INTERVAL, Instant::now())
        };
        match self.fetch_if(is_needed).await {
            _ if is_signed() => Ok(()),
            Ok(()) => Err(
                "verify token: failed to verify signature: failed to verify id token signature"
                    .to_owned(),
            ),
            Err(error) if self.keys.load().is_none() => {
                Err(format!("authenticator not initialized: {error}"))
            }
            Err(error) => Err(format!(
                "verify token: failed to verify signature: fetching keys: {error}"
            )),
        }
    }

    /// Fetches the keys if they are old or missing. Returns the error of the last fetch, if it
    /// failed.
    pub async fn refresh(self: &Arc<Self>) -> Result<(), String> {
        self.fetch_if(|last| {
            last.ended.elapsed()
                >= if last.error.is_some() {
                    RETRY_INTERVAL
                } else {
                    REFRESH_INTERVAL
                }
        })
        .await
    }

    /// Fetches the keys if there was no fetch yet, or if `is_needed` is true of the last one.
    /// Otherwise returns the last one's result.
    async fn fetch_if(
        self: &Arc<Self>,
        is_needed: impl FnOnce(&Fetch) -> bool,
    ) -> Result<(), String> {
        let mut last = self.last.clone().lock_owned().await;
        if let Some(last) = last.as_ref().filter(|last| !is_needed(last)) {
            return last.error.clone().map_or(Ok(()), Err);
        }
        // The fetch runs in a task, so that a client that disconnects cannot cancel it while others
        // wait for it.
        let provider = self.clone();
        let fetching = keelson_process::spawn(async move {
            let fetched = tokio::time::timeout(FETCH_TIMEOUT, provider.fetch()).await;
            let fetched = fetched.unwrap_or_else(|_| Err("the issuer does not respond".to_owned()));
            let outcome = fetched.map(|keys| provider.keys.store(Some(Arc::new(keys))));
            let error = outcome.clone().err();
            if error.is_some() && last.as_ref().is_none_or(|last| last.error != error) {
                tracing::warn!(
                    issuer = provider.issuer.url,
                    error,
                    "cannot fetch the keys of an OIDC issuer"
                );
            }
            *last = Some(Fetch {
                ended: Instant::now(),
                error,
            });
            outcome
        });
        fetching.await.map_err(|error| error.to_string())?
    }

    /// Reads the discovery document, checks its issuer, and downloads the key set that it names.
    #[keelson_process::boxed]
    async fn fetch(&self) -> Result<Vec<Key>, String> {
        let Issuer {
            url, discovery_url, ..
        } = &self.issuer;
        let well_known = format!(
            "{}/.well-known/openid-configuration",
            url.trim_end_matches('/')
        );
        let discovery = self
            .get(if discovery_url.is_empty() {
                &well_known
            } else {
                discovery_url
            })
            .await?;
        let named = discovery.text("issuer");
        if named != url {
            return Err(format!(
                "issuer did not match the issuer returned by provider, expected {url:?} got {named:?}"
            ));
        }
        let set = self.get(discovery.text("jwks_uri")).await?;
        match set.sub("keys").as_array() {
            Some(keys) if keys.len() <= MAX_KEYS => {
                Ok(keys.iter().filter_map(Key::parse).collect())
            }
            Some(_) => Err(format!("the issuer has more than {MAX_KEYS} keys")),
            None => Err("the document at jwks_uri is not a key set".to_owned()),
        }
    }

    /// Downloads a JSON document over HTTPS, following redirects.
    async fn get(&self, address: &str) -> Result<Value, String> {
        let document = async {
            let mut url = Url::parse(address).map_err(|error| error.to_string())?;
            for _ in 0..=MAX_REDIRECTS {
                let response = self.send(&url).await.map_err(|error| error.to_string())?;
                let location = response
                    .headers()
                    .get(header::LOCATION)
                    .and_then(|value| value.to_str().ok());
                if let Some(location) = location.filter(|_| response.status().is_redirection()) {
                    url = url.join(location).map_err(|error| error.to_string())?;
                    continue;
                }
                if !response.status().is_success() {
                    return Err(response.status().to_string());
                }
                let body = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES)
                    .collect()
                    .await;
                let body = body.map_err(|error| in_words(error.as_ref()))?.to_bytes();
                return serde_json::from_slice(&body)
                    .map_err(|error| format!("the response is not JSON: {error}"));
            }
            Err(format!("stopped after {MAX_REDIRECTS} redirects"))
        };
        document
            .await
            .map_err(|why| format!("Get {address:?}: {why}"))
    }

    /// Sends one HTTPS GET, trusting the issuer's CA.
    async fn send(&self, url: &Url) -> Result<Response<Incoming>, apiserver_outbound::Error> {
        let ("https", Some(host), Some(port)) =
            (url.scheme(), url.host_str(), url.port_or_known_default())
        else {
            return Err(apiserver_outbound::Error::configuration(
                "URL scheme must be https",
            ));
        };
        let host = without_brackets(host).to_owned();
        let trust = Trust {
            ca: self.issuer.certificate_authority.clone().into_bytes(),
            anybody: false,
        };
        let client = Client::direct(
            &Access {
                server_name: host.clone(),
                trust,
            },
            None,
        )?;
        let uri =
            Destination::Host { host, port }.uri(&url[Position::BeforePath..Position::AfterQuery]);
        let request = Request::get(uri?)
            .header(
                header::HOST,
                &url[Position::BeforeHost..Position::AfterPort],
            )
            .header(header::ACCEPT, "application/json, */*")
            .header(header::USER_AGENT, "keelson-apiserver")
            .body(body(""));
        Ok(client.send(request?).await?)
    }
}
