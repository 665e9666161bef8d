//! Where the store is: the endpoints that were given and the members that they know, tried in turn
//! from the one that worked last.

use std::path::{Path, PathBuf};
use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use keelson_formats::host::without_brackets;
use keelson_process::{FileStream, choice::Choice, identity::Bundle};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};
use tower::service_fn;

use super::Error;

const FILE_SCHEME: &str = "unix://";
const CONNECT: Duration = Duration::from_secs(2);

/// `--etcd-cafile`, `--etcd-certfile` and `--etcd-keyfile`.
#[derive(Debug, Clone, Default)]
pub struct StoreTls {
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

pub struct Endpoints {
    given: Vec<String>,
    tls: StoreTls,
    choice: Choice,
    connector: Option<Connector>,
}

type Connector = Box<dyn Fn(&Endpoint) -> Channel + Send + Sync>;

/// A connection, and to which of the endpoints it goes.
pub struct Connection {
    pub channel: Channel,
    pub endpoint: Arc<str>,
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    #[error("no store endpoint is given: set --etcd-servers")]
    Empty,
    #[error("store endpoint {0:?} is no URL: {1}")]
    Url(String, tonic::transport::Error),
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, std::io::Error),
    #[error("TLS for the store cannot be set up: {0}")]
    Tls(tonic::transport::Error),
}

impl Endpoints {
    /// `servers` are URLs: `http://`, `https://` or, for a socket in the file system,
    /// `unix:///path`.
    pub fn new(servers: &[String], tls: &StoreTls) -> Result<Endpoints, ConfigurationError> {
        let given: Vec<_> = servers
            .iter()
            .map(|url| url.trim().to_owned())
            .filter(|url| !url.is_empty())
            .collect();
        given
            .iter()
            .try_for_each(|url| target(url, tls).map(drop))?;
        let choice = Choice::new(&given).ok_or(ConfigurationError::Empty)?;
        Ok(Endpoints {
            given,
            tls: tls.clone(),
            choice,
            connector: None,
        })
    }

    /// Replaces the network.
    pub fn through(self, connector: Connector) -> Endpoints {
        Endpoints {
            connector: Some(connector),
            ..self
        }
    }

    /// A fresh connection to the first endpoint that accepts one, beginning with the one that
    /// worked last.
    #[keelson_process::boxed]
    pub async fn connect(&self) -> Result<Connection, Error> {
        let mut reasons = Vec::new();
        for _ in self.choice.all() {
            let endpoint = self.choice.current();
            let dialed = tokio::select! {
                dialed = self.dial(&endpoint) => dialed,
                () = self.left(&endpoint) => Err("it does not respond".to_owned()),
            };
            match dialed {
                Ok(channel) => return Ok(Connection { channel, endpoint }),
                Err(reason) => reasons.push(format!("{endpoint}: {reason}")),
            }
            self.pass_on(&endpoint);
        }
        // All are gone, and most likely come back together: then the nearest, which is named first,
        // is the best again.
        self.choice
            .change(&self.choice.current(), &self.choice.first());
        Err(Error::Unreachable(reasons.join("; ")))
    }

    /// With the certificates as they are now.
    pub(super) async fn dial(&self, url: &str) -> Result<Channel, String> {
        let target = target(url, &self.tls).map_err(|error| error.to_string())?;
        if let Some(connector) = &self.connector {
            return Ok(connector(&target));
        }
        connect(url, &target).await.map_err(|error| causes(&error))
    }

    /// The endpoint that worked last, if it is a socket in the file system.
    pub(super) fn file(&self) -> Option<(PathBuf, Arc<str>)> {
        let endpoint = self.choice.current();
        Some((endpoint.strip_prefix(FILE_SCHEME)?.into(), endpoint))
    }

    /// This endpoint misbehaves: all go on with its neighbour.
    pub fn pass_on(&self, endpoint: impl AsRef<str>) {
        self.choice.pass_on(endpoint.as_ref());
    }

    /// Resolves when nothing more is to be expected of an endpoint.
    pub async fn left(&self, endpoint: &str) {
        self.choice.left(endpoint).await;
    }

    pub(super) fn choice(&self) -> &Choice {
        &self.choice
    }

    /// Adds the members' own URLs to those that were given. Without TLS nothing would show that the
    /// same store is behind them: a member that was told nothing else names localhost.
    pub(super) fn learn(&self, urls: impl Iterator<Item = String>) {
        let secure = urls.filter(|url| self.tls.ca.is_some() && url.starts_with("https://"));
        self.choice
            .replace(&self.given.iter().cloned().chain(secure).collect::<Vec<_>>());
    }
}

fn target(url: &str, tls: &StoreTls) -> Result<Endpoint, ConfigurationError> {
    let endpoint = Endpoint::from_shared(url.to_owned())
        .map_err(|error| ConfigurationError::Url(url.to_owned(), error))?
        .connect_timeout(CONNECT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20);
    if !url.starts_with("https://") {
        return Ok(endpoint);
    }
    let config = client_tls(tls)?.timeout(CONNECT);
    let Some(path) = &tls.ca else {
        return with_tls(endpoint, config).map_err(ConfigurationError::Tls);
    };
    let unusable = |error| ConfigurationError::Read(path.clone(), std::io::Error::other(error));
    with_tls_trusting(
        endpoint,
        config,
        Bundle::of_cluster(&read(path)?).map_err(unusable)?,
    )
    .map_err(ConfigurationError::Tls)
}

/// tonic would take the brackets around an IPv6 address for a part of the server's name.
fn server_name(endpoint: &Endpoint) -> &str {
    without_brackets(endpoint.uri().host().unwrap_or_default())
}

/// Adds TLS, with the endpoint's host as the server's name.
pub fn with_tls(
    endpoint: Endpoint,
    tls: ClientTlsConfig,
) -> Result<Endpoint, tonic::transport::Error> {
    let tls = tls.domain_name(server_name(&endpoint));
    endpoint.tls_config(tls)
}

/// Does the same for a `tls` that names no CA itself.
pub fn with_tls_trusting(
    endpoint: Endpoint,
    tls: ClientTlsConfig,
    trusted: Bundle,
) -> Result<Endpoint, tonic::transport::Error> {
    let tls = tls.domain_name(server_name(&endpoint));
    endpoint.tls_config_with_verifier(tls, trusted.server_verifier())
}

/// An async function is compiled in each crate that awaits it, and these bring HTTP/2 and TLS with
/// them, 600 kB each time. Behind a box and a function that is not inlined, they are compiled here
/// alone.
pub(crate) type Connecting<'a> = BoxFuture<'a, Result<Channel, tonic::transport::Error>>;

#[inline(never)]
pub fn connect_by_tcp(target: &Endpoint) -> Connecting<'_> {
    Box::pin(target.connect())
}

#[inline(never)]
fn connect<'a>(url: &str, target: &'a Endpoint) -> Connecting<'a> {
    let Some(path) = url.strip_prefix(FILE_SCHEME) else {
        return connect_by_tcp(target);
    };
    let path = PathBuf::from(path);
    let connector = service_fn(move |_| {
        let path = path.clone();
        async move { FileStream::connect(&path).await.map(TokioIo::new) }
    });
    Box::pin(target.connect_with_connector(connector))
}

fn read(path: &Path) -> Result<Vec<u8>, ConfigurationError> {
    keelson_formats::text::read_bytes(path)
        .map_err(|error| ConfigurationError::Read(path.to_owned(), error))
}

fn client_tls(tls: &StoreTls) -> Result<ClientTlsConfig, ConfigurationError> {
    let mut config = ClientTlsConfig::new();
    if let (Some(certificate), Some(key)) = (&tls.certificate, &tls.key) {
        config = config.identity(Identity::from_pem(read(certificate)?, read(key)?));
    }
    Ok(config)
}

fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn after_all_were_gone_the_first_is_tried_first_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let url = |name: &str| format!("unix://{}", directory.path().join(name).display());
        let endpoints =
            Endpoints::new(&[url("near"), url("other")], &StoreTls::default()).expect("two");
        let next = || endpoints.file().map(|(_, endpoint)| endpoint);
        endpoints.pass_on(url("near"));
        assert_eq!(next(), Some(url("other").into()));
        assert!(endpoints.connect().await.is_err(), "nobody is there");
        assert_eq!(next(), Some(url("near").into()));
    }
}
