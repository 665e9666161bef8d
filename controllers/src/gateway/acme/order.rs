//! One order at an ACME server (RFC 8555), proved by HTTP-01.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Limited;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier, NewAccount,
    NewOrder, OrderStatus, RetryPolicy,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::{DeleteOptions, ObjectKey};
use keelson_process::BoxError;
use keelson_routing::plan::Order;
use keelson_routing::published::NAMESPACE;
use keelson_routing::sources::Watcher;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::gateway::secrets::ORDERED;

const TIMEOUT: Duration = Duration::from_secs(300);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// For the nodes to see a challenge that the controller has seen published.
const PROPAGATION: Duration = Duration::from_secs(2);
const MOST_HOSTS: usize = 100;
const LONGEST_PROOF: usize = 256;
const LARGEST_RESPONSE: usize = 1 << 20;
const ACCOUNT_KEY: &str = "account.json";

#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub directory: String,
    pub email: Option<String>,
    /// PEM of a further CA for the directory's own certificate.
    pub ca: Option<String>,
}

impl Settings {
    /// The value of [`ORDERED`]: a certificate is ordered again when it changes.
    pub fn describe(&self, order: &Order) -> String {
        order.hosts.iter().fold(self.directory.clone(), |text, host| text + " " + host)
    }

    /// The Secret has no label, so nodes cannot read it.
    fn account_name(&self) -> String {
        let identity = format!("{} {}", self.directory, self.email.as_deref().unwrap_or_default());
        format!("keelson-acme-account-{:.16x}", Sha256::digest(identity))
    }
}

/// By all orders.
pub struct Shared {
    pub watcher: Watcher,
    /// Those that are to be published, and those that are.
    pub challenges: Mutex<BTreeMap<String, String>>,
    pub published: watch::Sender<BTreeMap<String, String>>,
    /// Held while the account is read or made, so that there is one.
    pub accounts: tokio::sync::Mutex<()>,
}

/// The tokens of one order, which are withdrawn however it ends.
struct Tokens<'a>(&'a Shared, Vec<String>);

impl Drop for Tokens<'_> {
    fn drop(&mut self) {
        self.0.challenges.lock().retain(|token, _| !self.1.contains(token));
        (self.0.watcher.wake)();
    }
}

pub struct Job {
    pub secret: ObjectKey,
    pub order: Order,
    pub settings: Settings,
}

impl Job {
    pub async fn run(&self, shared: &Shared) -> Result<(), String> {
        let outcome = tokio::time::timeout(TIMEOUT, self.issue(shared)).await;
        let Err(error) = outcome.map_err(|_| "the order did not end within 5 min")? else { return Ok(()) };
        let mut why = error.to_string();
        if let Some(cause) = std::iter::successors(error.source(), |cause| cause.source()).last() {
            why = format!("{why}: {cause}");
        }
        if why.contains("acme:error:accountDoesNotExist") {
            // The next attempt makes another, or fails in the same way.
            let secrets = shared.watcher.client.namespaced::<Secret>(NAMESPACE);
            let _ = secrets.delete(&self.settings.account_name(), &DeleteOptions::default()).await;
        }
        Err(why)
    }

    async fn issue(&self, shared: &Shared) -> Result<(), BoxError> {
        if self.order.hosts.len() > MOST_HOSTS {
            return Err(format!("a certificate may have {MOST_HOSTS} hosts; use several Secrets").into());
        }
        let hosts: Vec<Identifier> = self.order.hosts.iter().map(|host| Identifier::Dns(host.to_string())).collect();
        let mut order = self.account(shared).await?.new_order(&NewOrder::new(&hosts)).await?;
        let tokens = prove(&mut order, shared).await?;
        if !matches!(order.poll_ready(&POLLING).await, Ok(OrderStatus::Ready)) {
            return Err(why_invalid(&mut order).await?.into());
        }
        drop(tokens);
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        keelson_routing::certificate::load(chain.as_bytes(), key.as_bytes())?;

        let secrets = shared.watcher.client.namespaced::<Secret>(&self.secret.namespace);
        let before = secrets.find(&self.secret.name).await?;
        let mut secret =
            before.clone().unwrap_or(Secret { type_: Some("kubernetes.io/tls".into()), ..named(&self.secret.name) });
        let annotations = secret.metadata.annotations.get_or_insert_default();
        if annotations.insert(ORDERED.to_owned(), self.settings.describe(&self.order)).is_none() && before.is_some() {
            return Err("another client has created the Secret meanwhile".into());
        }
        let pair =
            [("tls.crt", chain), ("tls.key", key)].map(|(name, pem)| (name.to_owned(), ByteString(pem.into_bytes())));
        secret.data.get_or_insert_default().extend(pair);
        match before {
            Some(_) => secrets.update(&self.secret.name, &secret).await?,
            None => secrets.create(&secret).await?,
        };
        Ok(())
    }

    async fn account(&self, shared: &Shared) -> Result<Account, BoxError> {
        let mut http = reqwest::Client::builder().https_only(true).timeout(Duration::from_secs(30));
        if let Some(ca) = &self.settings.ca {
            http = http.tls_certs_merge(reqwest::Certificate::from_pem_bundle(ca.as_bytes())?);
        }
        let http = http.user_agent(concat!("keelson/", env!("CARGO_PKG_VERSION"))).build()?;
        let builder = Account::builder_with_http(Box::new(Http(http)));
        let _alone = shared.accounts.lock().await;
        let (secrets, name) = (shared.watcher.client.namespaced::<Secret>(NAMESPACE), self.settings.account_name());
        if let Some(stored) = secrets.find(&name).await?.and_then(|secret| secret.data?.remove(ACCOUNT_KEY)) {
            return Ok(builder.from_credentials(serde_json::from_slice(&stored.0)?).await?);
        }
        let contact = self.settings.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact: Vec<&str> = contact.as_deref().into_iter().collect();
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, self.settings.directory.clone(), None).await?;
        let data = [(ACCOUNT_KEY.to_owned(), ByteString(serde_json::to_vec(&credentials)?))];
        secrets.create(&Secret { data: Some(data.into()), ..named(&name) }).await?;
        Ok(account)
    }
}

fn named(name: &str) -> Secret {
    let mut secret = Secret::default();
    secret.metadata.name = Some(name.to_owned());
    secret
}

/// Lets the nodes serve the order's challenges, then asks the server to check them.
async fn prove<'a>(order: &mut instant_acme::Order, shared: &'a Shared) -> Result<Tokens<'a>, BoxError> {
    let mut tokens = Tokens(shared, Vec::new());
    for is_published in [false, true] {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or("the server offers no HTTP-01")?;
            let proof = challenge.key_authorization().as_str().to_owned();
            if is_published {
                challenge.set_ready().await?;
            } else if proof.len() > LONGEST_PROOF || tokens.1.len() == MOST_HOSTS {
                return Err("the server's challenges are too many or too long".into());
            } else {
                tokens.1.push(challenge.token.clone());
                shared.challenges.lock().insert(challenge.token.clone(), proof);
            }
        }
        if !is_published && !tokens.1.is_empty() {
            (shared.watcher.wake)();
            let mut published = shared.published.subscribe();
            published.wait_for(|all| tokens.1.iter().all(|token| all.contains_key(token))).await.map(drop)?;
            tokio::time::sleep(PROPAGATION).await;
        }
    }
    Ok(tokens)
}

/// The reason is in the challenge that failed, not in the order.
async fn why_invalid(order: &mut instant_acme::Order) -> Result<String, BoxError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if let Some(problem) = authorization.refresh().await?.challenges.iter().find_map(|it| it.error.as_ref()) {
            return Ok(format!("{problem}. The host's name must lead to port 80 of the nodes"));
        }
    }
    Ok("the order did not become ready".to_owned())
}

struct Http(reqwest::Client);

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let (client, request) = (self.0.clone(), reqwest::Request::try_from(request.map(reqwest::Body::wrap)));
        Box::pin(async move {
            let response = async { client.execute(request?).await }.await;
            let response = response.map_err(|error| instant_acme::Error::Other(error.into()))?;
            Ok(http::Response::<reqwest::Body>::from(response).map(|body| Limited::new(body, LARGEST_RESPONSE)).into())
        })
    }
}
