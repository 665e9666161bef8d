//! A webhook that a kubeconfig file describes, as the flags for authentication, authorization,
//! audit and image policy name them.

use std::path::Path;
use std::time::Duration;

use apiserver_validation::config_file;
use bytes::Bytes;
use http::{HeaderValue, Request, header};
use keelson_formats::host::without_brackets;
use keelson_formats::kubeconfig::Context;
use keelson_process::BoxError;
use keelson_process::identity::{TlsMaterial, Trust};
use url::{Position, Url};

use super::{Access, Client, Destination, body, receive};
use crate::Error;

/// Upstream's defaults: five attempts, and each pause is half as long again as the one before.
const ATTEMPTS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(500);

pub struct ConfiguredWebhook {
    url: Url,
    destination: Destination,
    client: Client,
    authorization: Option<HeaderValue>,
    first_pause: Duration,
}

impl ConfiguredWebhook {
    /// Uses the current context. Files that it names are relative to its own directory.
    pub fn from_kubeconfig(path: &Path) -> Result<ConfiguredWebhook, config_file::Error> {
        let context = Context::read_for_webhook(path)
            .map_err(|error| config_file::Error::in_file(path, error))?;
        Self::new(&context).map_err(|problem| config_file::Error::in_file(path, problem))
    }

    /// The pause after the first attempt that fails.
    pub fn with_first_pause(self, first_pause: Duration) -> ConfiguredWebhook {
        ConfiguredWebhook {
            first_pause,
            ..self
        }
    }

    fn new(Context { cluster, user, .. }: &Context) -> Result<ConfiguredWebhook, BoxError> {
        if !user.exec.is_null() || !user.auth_provider.is_null() {
            return Err(
                "a user with exec or auth-provider is not supported: give it a client certificate or a token".into()
            );
        }
        let server = &cluster.server;
        let url = Url::parse(server)
            .map_err(|error| format!("the server {server:?} is not a URL: {error}"))?;
        let ("http" | "https", Some(host), Some(port)) =
            (url.scheme(), url.host_str(), url.port_or_known_default())
        else {
            return Err(
                format!("the server {server:?} must begin with https:// or http://").into(),
            );
        };
        let host = without_brackets(host).to_owned();
        let server_name = match (url.scheme(), cluster.tls_server_name.as_str()) {
            ("http", _) => "",
            (_, "") => &host,
            (_, name) => name,
        };
        let trust = Trust {
            ca: cluster.ca()?.unwrap_or_default(),
            anybody: cluster.insecure_skip_tls_verify,
        };
        let (certificate, key) = (
            user.certificate()?.unwrap_or_default(),
            user.key()?.unwrap_or_default(),
        );
        let own = TlsMaterial {
            ca: Vec::new(),
            certificate,
            key,
        };
        let bearer = user.bearer_token()?.map(|token| format!("Bearer {token}"));
        let authorization = bearer
            .or_else(|| user.basic_authorization())
            .map(HeaderValue::try_from)
            .transpose();
        let own = Some(&own).filter(|own| !own.certificate.is_empty());
        Ok(ConfiguredWebhook {
            client: Client::direct(
                &Access {
                    server_name: server_name.to_owned(),
                    trust,
                },
                own,
            )?,
            authorization: authorization.map_err(|_| "the token cannot stand in an HTTP header")?,
            destination: Destination::Host { host, port },
            url,
            first_pause: FIRST_PAUSE,
        })
    }

    /// Posts JSON and returns the body of the response. What may pass (no connection, 429, 5xx) is
    /// tried again within the timeout.
    #[keelson_process::boxed]
    pub async fn post(&self, json: Bytes, timeout: Duration) -> Result<Bytes, Error> {
        let deadline = tokio::time::Instant::now() + timeout;
        let (mut pause, mut attempts) = (self.first_pause, 0);
        loop {
            let response = tokio::time::timeout_at(deadline, self.exchange(json.clone())).await;
            let problem = match response.unwrap_or(Err(Error::TimedOut)) {
                Ok((200..=206, body)) => return Ok(body),
                Ok((code @ (429 | 500..), body)) => Error::Status { code, body },
                Ok((code, body)) => return Err(Error::Status { code, body }),
                Err(cause) => Error::Post {
                    url: self.url.to_string(),
                    cause: cause.into(),
                },
            };
            attempts += 1;
            if attempts == ATTEMPTS || tokio::time::Instant::now() + pause >= deadline {
                return Err(problem);
            }
            tokio::time::sleep(pause).await;
            pause = pause.mul_f64(1.5);
        }
    }

    async fn exchange(&self, json: Bytes) -> Result<(u16, Bytes), Error> {
        let uri = self
            .destination
            .uri(&self.url[Position::BeforePath..Position::AfterQuery]);
        let mut request = Request::post(uri?)
            .header(
                header::HOST,
                &self.url[Position::BeforeHost..Position::AfterPort],
            )
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*");
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(body(json))?;
        let response = self.client.send(request).await?;
        receive(response).await
    }
}
