//! A webhook that a kubeconfig file describes, as the flags for authentication, authorization, audit and image policy name them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use apiserver_validation::fields::Fields;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Request, header};
use keelson_formats::host::without_brackets;
use keelson_process::identity::{TlsMaterial, Trust};
use serde_json::Value;
use url::{Position, Url};

use super::{Access, Client, Destination, body, complaint, in_words, receive};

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
    pub fn from_kubeconfig(path: &Path) -> Result<ConfiguredWebhook, Error> {
        let directory = path.parent().unwrap_or(Path::new("."));
        Self::new(&config_file::read_yaml(path)?, directory).map_err(|problem| Error::in_file(path, problem))
    }

    /// The pause after the first attempt that fails.
    pub fn with_first_pause(self, first_pause: Duration) -> ConfiguredWebhook {
        ConfiguredWebhook { first_pause, ..self }
    }

    fn new(kubeconfig: &Value, directory: &Path) -> Result<ConfiguredWebhook, String> {
        let context = named(kubeconfig, "context", kubeconfig.text("current-context"))?;
        let cluster = named(kubeconfig, "cluster", context.text("cluster"))?;
        let user = named(kubeconfig, "user", context.text("user"))?;
        if let Some(field) = ["exec", "auth-provider"].into_iter().find(|field| user.present(field)) {
            return Err(format!("a user with {field} is not supported: give it a client certificate or a token"));
        }
        let server = cluster.text("server");
        let url = Url::parse(server).map_err(|error| format!("the server {server:?} is not a URL: {error}"))?;
        let ("http" | "https", Some(host), Some(port)) = (url.scheme(), url.host_str(), url.port_or_known_default())
        else {
            return Err(format!("the server {server:?} must begin with https:// or http://"));
        };
        let host = without_brackets(host).to_owned();
        let server_name = match (url.scheme(), cluster.text("tls-server-name")) {
            ("http", _) => "",
            (_, "") => &host,
            (_, name) => name,
        };
        let ca = material(cluster, "certificate-authority", directory)?;
        let trust = Trust { ca, anybody: cluster.flag("insecure-skip-tls-verify") == Some(true) };
        let certificate = material(user, "client-certificate", directory)?;
        let own = TlsMaterial { ca: Vec::new(), certificate, key: material(user, "client-key", directory)? };
        let own = Some(&own).filter(|own| !own.certificate.is_empty());
        Ok(ConfiguredWebhook {
            client: Client::direct(&Access { server_name: server_name.to_owned(), trust }, own)?,
            authorization: authorization(user, directory)?,
            destination: Destination::Host { host, port },
            url,
            first_pause: FIRST_PAUSE,
        })
    }

    /// Posts JSON and returns the body of the response. What may pass (no connection, 429, 5xx) is tried again within the timeout.
    ///
    /// # Errors
    /// Why there is no response, in the words of upstream's client.
    #[keelson_process::boxed]
    pub async fn post(&self, json: Bytes, timeout: Duration) -> Result<Bytes, String> {
        let deadline = tokio::time::Instant::now() + timeout;
        let (mut pause, mut attempts) = (self.first_pause, 0);
        loop {
            let response = tokio::time::timeout_at(deadline, self.exchange(json.clone())).await;
            let problem = match response.unwrap_or_else(|_| Err("context deadline exceeded".to_owned())) {
                Ok((200..=206, body)) => return Ok(body),
                Ok((code @ (429 | 500..), body)) => complaint(code, &body),
                Ok((code, body)) => return Err(complaint(code, &body)),
                Err(why) => format!("Post {:?}: {why}", self.url.as_str()),
            };
            attempts += 1;
            if attempts == ATTEMPTS || tokio::time::Instant::now() + pause >= deadline {
                return Err(problem);
            }
            tokio::time::sleep(pause).await;
            pause = pause.mul_f64(1.5);
        }
    }

    async fn exchange(&self, json: Bytes) -> Result<(u16, Bytes), String> {
        let uri = self.destination.uri(&self.url[Position::BeforePath..Position::AfterQuery]);
        let mut request = Request::post(uri.map_err(|error| error.to_string())?)
            .header(header::HOST, &self.url[Position::BeforeHost..Position::AfterPort])
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*");
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(body(json)).map_err(|error| error.to_string())?;
        let response = self.client.send(request).await.map_err(|error| in_words(&error))?;
        receive(response).await
    }
}

/// An entry of `clusters`, `users` or `contexts`. Upstream's examples for webhooks leave out contexts where there is one of each.
fn named<'a>(kubeconfig: &'a Value, what: &str, name: &str) -> Result<&'a Value, String> {
    match (kubeconfig.items(&format!("{what}s")), name) {
        ([], "") => Ok(&Value::Null),
        ([only], "") => Ok(only.sub(what)),
        (all, _) => {
            let found = all.iter().find(|entry| entry.text("name") == name);
            found.map(|entry| entry.sub(what)).ok_or_else(|| format!("there is no {what} named {name:?}"))
        }
    }
}

/// PEM from `FIELD-data` or from the file that `FIELD` names; empty without either.
fn material(owner: &Value, field: &str, directory: &Path) -> Result<Vec<u8>, String> {
    match (owner.text(&format!("{field}-data")), owner.text(field)) {
        ("", "") => Ok(Vec::new()),
        ("", file) => read(directory.join(file)).map(String::into_bytes),
        (data, _) => BASE64_STANDARD
            .decode(data.split_ascii_whitespace().collect::<String>())
            .map_err(|error| format!("{field}-data is not base64: {error}")),
    }
}

fn authorization(user: &Value, directory: &Path) -> Result<Option<HeaderValue>, String> {
    let text = match (user.text("tokenFile"), user.text("token"), user.text("username")) {
        ("", "", "") => return Ok(None),
        ("", "", name) => format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{}", user.text("password")))),
        ("", token, _) => format!("Bearer {token}"),
        (file, ..) => format!("Bearer {}", read(directory.join(file))?.trim()),
    };
    HeaderValue::from_str(&text).map(Some).map_err(|_| "the token cannot stand in an HTTP header".to_owned())
}

fn read(path: PathBuf) -> Result<String, String> {
    config_file::read_text(&path).map_err(|error| error.to_string())
}
