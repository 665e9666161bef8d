//! One host that has the images of a registry, and how it is reached.

use std::path::PathBuf;
use std::time::Duration;

use http::HeaderMap;
use url::{Position, Url};

/// A registry, or a mirror of one.
#[derive(Clone, Debug)]
pub struct Host {
    /// `host[:port]`
    pub address: String,
    /// Where the API begins; usually `/v2`.
    pub path: String,
    pub is_http: bool,
    /// Plain HTTP is only a guess: a server that speaks TLS is spoken to so.
    pub may_be_tls: bool,
    pub is_mirror: bool,
    /// It is trusted to say which digest a tag stands for.
    pub can_resolve: bool,
    pub can_pull: bool,
    pub skip_verify: bool,
    pub ca: Vec<PathBuf>,
    pub client: Vec<ClientCertificate>,
    pub headers: HeaderMap,
    pub dial_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct ClientCertificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Default for Host {
    fn default() -> Host {
        Host {
            address: String::new(),
            path: "/v2".to_owned(),
            is_http: false,
            may_be_tls: false,
            is_mirror: false,
            can_resolve: true,
            can_pull: true,
            skip_verify: false,
            ca: Vec::new(),
            client: Vec::new(),
            headers: HeaderMap::new(),
            dial_timeout: Duration::from_secs(30),
        }
    }
}

impl Host {
    /// `/v2` is added to the URL's path unless it ends so, or `override_path` says that the API
    /// begins right there.
    pub fn at(text: &str, override_path: bool) -> Result<Host, String> {
        let url = if text.contains("://") {
            Url::parse(text)
        } else {
            Url::parse(&format!("https://{text}"))
        };
        let url = url
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| format!("{text:?} is not an http or https URL"))?;
        let path = url.path().trim_end_matches('/');
        Ok(Host {
            address: url[Position::BeforeHost..Position::AfterPort].to_owned(),
            path: if override_path || path.ends_with("/v2") {
                path.to_owned()
            } else {
                format!("{path}/v2")
            },
            is_http: url.scheme() == "http",
            ..Host::default()
        })
    }

    pub fn url(&self) -> String {
        format!(
            "{}://{}{}",
            if self.is_http { "http" } else { "https" },
            self.address,
            self.path
        )
    }
}
