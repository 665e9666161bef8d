//! Requests to the API server as the admin, without a binary that starts for each: for what tests
//! prepare, and for what they ask again and again while they wait.

use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keelson_process::identity::TlsFiles;
use rustls_pki_types::ServerName;
use serde_json::Value;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::Result;
use super::command::TIMEOUT;
use super::http::{Reply, begin, exchange};

/// Where the objects stand that tests look at: a kind as kubectl takes it, its API, and whether it
/// lives in namespaces.
const RESOURCES: [(&str, &str, bool); 13] = [
    ("configmap", "/api/v1", true),
    ("deployment", "/apis/apps/v1", true),
    ("endpointslice", "/apis/discovery.k8s.io/v1", true),
    ("event", "/api/v1", true),
    ("node", "/api/v1", false),
    ("persistentvolume", "/api/v1", false),
    ("persistentvolumeclaim", "/api/v1", true),
    ("pod", "/api/v1", true),
    ("resourcequota", "/api/v1", true),
    ("secret", "/api/v1", true),
    ("service", "/api/v1", true),
    ("serviceaccount", "/api/v1", true),
    ("statefulset", "/apis/apps/v1", true),
];

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Api {
    pub address: String,
    tls: Arc<ClientConfig>,
    timeout: Option<Duration>,
}

impl Api {
    /// The server of the admin's kubeconfig; the cluster's keys lie beside it.
    pub fn new(kubeconfig: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(kubeconfig)?;
        let server = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("server: https://"));
        let pki = kubeconfig.with_file_name("pki");
        let files = TlsFiles::new(
            pki.join("ca.crt"),
            pki.join("admin.crt"),
            pki.join("admin.key"),
        );
        Ok(Self {
            address: server.ok_or("a kubeconfig names a server")?.to_owned(),
            tls: Arc::new(files.client_config()?),
            timeout: None,
        })
    }

    /// Another server of the same cluster, which may hang: it is given up after so long.
    pub fn at(&self, address: &str, timeout: Duration) -> Self {
        Self {
            address: address.to_owned(),
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    pub fn connect(&self) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        let host = self
            .address
            .rsplit_once(':')
            .map_or(self.address.as_str(), |(host, _)| host)
            .to_owned();
        let tls = ClientConnection::new(self.tls.clone(), ServerName::try_from(host)?)?;
        let stream = match self.timeout {
            Some(timeout) => TcpStream::connect_timeout(&self.address.parse()?, timeout)?,
            None => TcpStream::connect(&self.address)?,
        };
        stream.set_read_timeout(self.timeout.or(Some(TIMEOUT)))?;
        stream.set_nodelay(true)?;
        Ok(StreamOwned::new(tls, stream))
    }

    pub async fn connect_for_http2(&self) -> Result<TlsStream<tokio::net::TcpStream>> {
        let mut tls = ClientConfig::clone(&self.tls);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = tokio::net::TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        Ok(TlsConnector::from(Arc::new(tls))
            .connect(stream.peer_addr()?.ip().into(), stream)
            .await?)
    }

    /// The response to a GET, in the words of `kubectl get`: `pod web`, `pods --selector=app=web`.
    pub fn get(&self, namespace: &str, what: &str) -> Result<Value> {
        let mut words = what.split_whitespace();
        let kind = words.next().unwrap_or_default().trim_end_matches('s');
        let (_, api, is_namespaced) = RESOURCES
            .iter()
            .find(|resource| resource.0 == kind)
            .ok_or_else(|| format!("{kind} is not among the RESOURCES"))?;
        let mut path = if *is_namespaced {
            format!("{api}/namespaces/{namespace}/{kind}s")
        } else {
            format!("{api}/{kind}s")
        };
        for word in words {
            path += &match word.split_once('=') {
                Some(("--selector", selector)) => format!("?labelSelector={selector}"),
                Some(("--field-selector", selector)) => format!("?fieldSelector={selector}"),
                _ => format!("/{word}"),
            };
        }
        self.call("GET", &path, None)
    }

    /// Any request. Returns the head of its response, whatever the code, and the body as it comes.
    pub fn begin(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<(Reply, impl Read + use<>)> {
        begin(
            self.connect()?,
            method,
            path,
            &[&[("Host", self.address.as_str())], headers].concat(),
            body,
        )
    }

    /// Demands success. A PATCH is a merge patch.
    pub fn call(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
        let kind = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let body = body.map(Value::to_string).unwrap_or_default();
        let headers = [
            ("Host", self.address.as_str()),
            ("Accept", "application/json"),
            ("Content-Type", kind),
        ];
        let response = exchange(self.connect()?, method, path, &headers, body.as_bytes())?;
        if response.code < 300 {
            return Ok(serde_json::from_slice(&response.body)?);
        }
        Err(format!(
            "{method} {path}: {} {}",
            response.code,
            String::from_utf8_lossy(&response.body)
        )
        .into())
    }
}
