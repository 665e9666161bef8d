//! Requests for one repository to one host with one set of credentials. It keeps its token, which
//! is nobody else's.

use std::time::Duration;

use http::header::{ACCEPT, AUTHORIZATION, RANGE};
use http::{HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use reqwest::Response;
use url::Url;

use super::error::RegistryError;
use super::host::Host;
use super::{authorization, retry, tls};
use crate::documents::{INDEX_TYPES, MANIFEST_TYPES};
use crate::registries::RegistryAuth;

const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// A mirror that is busy is left for the next host soon.
const MIRROR_ATTEMPTS: u32 = 2;

pub struct Session {
    pub host: Host,
    pub credentials: RegistryAuth,
    /// Or why the host's certificates cannot be used.
    client: Result<reqwest::Client, String>,
    registry: String,
    repository: String,
    authorization: Mutex<Option<HeaderValue>>,
}

/// Blocks.
pub fn client(host: &Host) -> Result<reqwest::Client, String> {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls::client_config(host)?)
        .user_agent(concat!("keelson/", keelson_process::version::number!()))
        .default_headers(host.headers.clone())
        .connect_timeout(host.dial_timeout)
        .read_timeout(READ_TIMEOUT)
        .build()
        .map_err(|error| nodeagent_containerd::error::chain(&error))
}

impl Session {
    pub fn new(
        host: Host,
        client: Result<reqwest::Client, String>,
        (registry, repository): (&str, &str),
        credentials: RegistryAuth,
    ) -> Session {
        let token = authorization::direct(&credentials)
            .filter(|_| matches!(credentials, RegistryAuth::Bearer { .. }));
        let (registry, repository) = (registry.to_owned(), repository.to_owned());
        Session {
            host,
            credentials,
            client,
            registry,
            repository,
            authorization: Mutex::new(token),
        }
    }

    /// `path` follows the repository's name; `offset` asks for the content from that byte on. Only
    /// a success is returned.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        offset: u64,
    ) -> Result<Response, RegistryError> {
        let client = self
            .client
            .as_ref()
            .map_err(|why| RegistryError::Other(why.clone()))?;
        let url = self.url(path)?;
        let send = |url: Url, authorization: Option<HeaderValue>| {
            let accepted = [&INDEX_TYPES[..], &MANIFEST_TYPES[..], &["*/*"][..]]
                .concat()
                .join(", ");
            let mut request = client.request(method.clone(), url).header(ACCEPT, accepted);
            if offset > 0 {
                request = request.header(RANGE, format!("bytes={offset}-"));
            }
            let request = request.headers(
                authorization
                    .map(|value| (AUTHORIZATION, value))
                    .into_iter()
                    .collect(),
            );
            retry::send(
                request,
                if self.host.is_mirror {
                    MIRROR_ATTEMPTS
                } else {
                    retry::ATTEMPTS
                },
            )
        };
        let known = self.authorization.lock().clone();
        let mut response = send(url.clone(), known.clone()).await?;

        // Any request may be the first that needs authorization, and a token may run out in the
        // middle of a pull.
        if matches!(
            response.status(),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
        ) {
            let challenge = authorization::bearer_challenge(response.headers());
            let is_redirected = response.url().origin() != url.origin();
            let credentials = if is_redirected {
                &RegistryAuth::Anonymous
            } else {
                &self.credentials
            };
            let fresh = match challenge.filter(|_| response.status() == StatusCode::UNAUTHORIZED) {
                Some(challenge) => Some(
                    authorization::token(client, &challenge, &self.repository, credentials).await?,
                ),
                None => authorization::direct(credentials).filter(|_| known.is_none()),
            };
            if fresh.is_some() {
                let target = if is_redirected {
                    response.url().clone()
                } else {
                    url
                };
                response = send(target, fresh.clone()).await?;
                if !is_redirected {
                    *self.authorization.lock() = fresh;
                }
            }
        }
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(RegistryError::of_response(response).await)
        }
    }

    fn url(&self, path: &str) -> Result<Url, RegistryError> {
        let text = format!("{}/{}/{path}", self.host.url(), self.repository);
        let mut url =
            Url::parse(&text).map_err(|error| RegistryError::Other(format!("{text}: {error}")))?;
        // The `ns` parameter tells a mirror of several registries which registry is meant.
        let is_docker_hub = (self.registry.as_str(), self.host.address.as_str())
            == ("docker.io", "registry-1.docker.io");
        if self.host.address != self.registry && !is_docker_hub {
            url.query_pairs_mut().append_pair("ns", &self.registry);
        }
        Ok(url)
    }
}
