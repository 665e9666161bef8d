//! Which registry an image is asked of, how, and what its answers mean.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use oci_client::client::{Certificate, CertificateEncoding, ClientConfig, ClientProtocol};
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth as Secret;
use oci_client::{Client, Reference};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::hosts_toml::{self, Place};
use crate::runtime::{Registries, RegistryAuth};

/// Where an image may be had.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub reference: Reference,
    pub is_mirror: bool,
    place: Place,
}

impl Candidate {
    /// Where plain HTTP was only a guess from the host's name, a server that speaks TLS is spoken to so.
    pub async fn with_protocol(mut self) -> Candidate {
        if self.place.is_guessed {
            self.place.is_http = !expects_tls(&self.place.host).await;
        }
        self
    }

    /// `host/path`, as credentials are looked up by it.
    pub fn repository(&self) -> String {
        match self.is_mirror {
            true => format!("{}/{}", self.place.host, self.reference.repository()),
            false => super::reference::repository(&self.reference),
        }
    }
}

/// The reference itself behind each mirror of its registry, then at the registry. The flags come before the files.
pub fn candidates(reference: &Reference, registries: &Registries) -> Vec<Candidate> {
    let known = hosts_toml::find(&registries.config_dirs, reference.registry());
    let by_flag = registries.mirrors.get(reference.registry()).into_iter().flatten().map(|mirror| {
        match mirror.split_once("://") {
            Some((scheme, host)) => {
                Place { host: host.trim_end_matches('/').to_owned(), is_http: scheme == "http", ..Place::default() }
            }
            None => place(mirror, registries),
        }
    });
    let behind = |place: Place, is_mirror| {
        let mut mirrored = reference.clone();
        mirrored.set_mirror_registry(place.host.clone());
        Candidate { reference: mirrored, is_mirror, place }
    };
    let mut candidates: Vec<Candidate> = by_flag.chain(known.mirrors).map(|place| behind(place, true)).collect();
    candidates.push(match known.server {
        Some(server) if server.host.is_empty() => {
            behind(Place { host: reference.resolve_registry().to_owned(), ..server }, false)
        }
        Some(server) => behind(server, false),
        None => {
            let place = place(reference.resolve_registry(), registries);
            Candidate { reference: reference.clone(), is_mirror: false, place }
        }
    });
    candidates
}

/// One client for one pull: it keeps tokens, and those of one pod's secret are nobody else's.
pub fn client(candidate: &Candidate) -> Client {
    let place = &candidate.place;
    let certificate = |file: &PathBuf| match std::fs::read(file) {
        Ok(data) => Some(Certificate { encoding: CertificateEncoding::Pem, data }),
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "cannot read a registry's CA");
            None
        }
    };
    Client::new(ClientConfig {
        protocol: if place.is_http { ClientProtocol::Http } else { ClientProtocol::Https },
        accept_invalid_certificates: place.skip_verify,
        extra_root_certificates: place.ca.iter().filter_map(certificate).collect(),
        connect_timeout: Some(Duration::from_secs(30)),
        read_timeout: Some(Duration::from_secs(60)),
        user_agent: concat!("keelson/", env!("CARGO_PKG_VERSION")),
        ..ClientConfig::default()
    })
}

/// A host of which no `hosts.toml` speaks. One that has a CA, as Docker keeps them, speaks TLS whatever its name.
fn place(host: &str, registries: &Registries) -> Place {
    let files =
        registries.config_dirs.iter().flat_map(|directory| std::fs::read_dir(directory.join(host))).flatten().flatten();
    let ca: Vec<PathBuf> =
        files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|ending| ending == "crt")).collect();
    let is_http = ca.is_empty() && speaks_http(host, registries);
    let is_guessed = is_http && !registries.insecure.iter().any(|insecure| insecure == host);
    Place { host: host.to_owned(), is_http, is_guessed, ca, ..Place::default() }
}

/// Such a server answers plain HTTP with an alert or with 400.
async fn expects_tls(host: &str) -> bool {
    let ask = async {
        let mut stream = TcpStream::connect(host).await?;
        stream.write_all(format!("GET /v2/ HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
        let mut answer = Vec::new();
        stream.take("HTTP/1.1 400".len() as u64).read_to_end(&mut answer).await.map(|_| answer)
    };
    let Ok(Ok(answer)) = tokio::time::timeout(Duration::from_secs(5), ask).await else { return false };
    !answer.starts_with(b"HTTP/") || answer.ends_with(b" 400")
}

fn speaks_http(host: &str, registries: &Registries) -> bool {
    if registries.insecure.iter().any(|insecure| insecure == host) {
        return true;
    }
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_start_matches('[').trim_end_matches(']');
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

pub fn secret(auth: &RegistryAuth) -> Secret {
    match auth {
        RegistryAuth::Anonymous => Secret::Anonymous,
        RegistryAuth::Basic { username, password } => Secret::Basic(username.clone(), password.clone()),
        RegistryAuth::Bearer { token } => Secret::Bearer(token.clone()),
    }
}

/// Why a pull came to nothing.
#[derive(Debug)]
pub enum Refusal {
    NotFound,
    /// Other credentials may do better.
    Unauthorized(String),
    /// The registry cannot be reached, or is broken: worth another try later.
    Unavailable(String),
    Other(String),
}

impl From<OciDistributionError> for Refusal {
    fn from(error: OciDistributionError) -> Self {
        let text = crate::runtime::error::chain(&error);
        match error {
            OciDistributionError::ImageManifestNotFoundError(_) => Refusal::NotFound,
            OciDistributionError::UnauthorizedError { .. } | OciDistributionError::AuthenticationFailure(_) => {
                Refusal::Unauthorized(text)
            }
            OciDistributionError::RegistryError { envelope, .. } => {
                let has = |wanted: &[OciErrorCode]| envelope.errors.iter().any(|error| wanted.contains(&error.code));
                if has(&[OciErrorCode::ManifestUnknown, OciErrorCode::NameUnknown, OciErrorCode::NotFound]) {
                    Refusal::NotFound
                } else if has(&[OciErrorCode::Unauthorized, OciErrorCode::Denied]) {
                    Refusal::Unauthorized(text)
                } else {
                    Refusal::Other(text)
                }
            }
            OciDistributionError::ServerError { code: 404, .. } => Refusal::NotFound,
            OciDistributionError::ServerError { code: 401 | 403, .. } => Refusal::Unauthorized(text),
            OciDistributionError::ServerError { code: 429 | 500.., .. } => Refusal::Unavailable(text),
            OciDistributionError::RequestError(_) | OciDistributionError::IoError(_) => Refusal::Unavailable(text),
            _ => Refusal::Other(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_the_listed_are_spoken_to_in_http() {
        let registries = Registries { insecure: vec!["lan:5000".into()], ..Registries::default() };
        let table = [
            ("localhost:5000", true),
            ("127.0.0.1:5000", true),
            ("127.9.9.9", true),
            ("[::1]:5000", true),
            ("lan:5000", true),
            ("lan:5001", false),
            ("docker.io", false),
            ("10.0.0.1:5000", false),
            ("localhost.example.com", false),
        ];
        for (host, expected) in table {
            assert_eq!(speaks_http(host, &registries), expected, "{host}");
        }
    }

    #[test]
    fn mirrors_come_before_the_registry() {
        let registries = Registries {
            mirrors: [("docker.io".to_string(), vec!["mirror:5000".to_string()])].into(),
            ..Default::default()
        };
        let reference: Reference = "nginx".parse().expect("reference");
        let hosts: Vec<String> = candidates(&reference, &registries)
            .iter()
            .map(|one| one.reference.resolve_registry().to_string())
            .collect();
        assert_eq!(hosts, ["mirror:5000", "index.docker.io"]);
    }
}
