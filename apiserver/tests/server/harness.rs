//! A real API server in this process, over a real store (etcd from PATH, or what KEELSON_TEST_STORE
//! names), with certificates of its own; and a small REST client that speaks to it as kubectl does.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use apiserver::Addresses;
use clap::Parser;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_grpc::api::api_client::ApiClient;
use keelson_process::identity::TlsFiles;
use keelson_process::{Process, Shutdown};
pub use keelson_wait::eventually;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};

pub const ADMIN: &str = "admin-token";
pub const NOBODY: &str = "nobody-token";

/// Ends the server and the store when it is dropped.
pub struct Cluster {
    pub addresses: Addresses,
    pub directory: TempDir,
    pub endpoint: String,
    /// Beyond those that every test has. A change counts from the next restart.
    pub flags: Vec<String>,
    store: Child,
    shutdown: Shutdown,
    server: Option<std::thread::JoinHandle<()>>,
    tls: Arc<rustls::ClientConfig>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.end_server();
        let _ = self.store.kill();
        let _ = self.store.wait();
    }
}

/// The next free port of [`own_loopback`].
static NEXT_PORT: AtomicU16 = AtomicU16::new(2379);

/// A loopback address that is this process' alone. A port found free on 127.0.0.1 may be the source
/// port of somebody's connection by the time it is bound (source addresses are 127.0.0.1), or be
/// found by a second process too.
pub fn own_loopback() -> Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 64 | (high & 63), middle, low)
}

fn start_store(directory: &TempDir) -> (Child, String) {
    let binary = std::env::var("KEELSON_TEST_STORE").unwrap_or_else(|_| "etcd".to_owned());
    let port = NEXT_PORT.fetch_add(2, Ordering::Relaxed);
    let url = |port: u16| format!("http://{}:{port}", own_loopback());
    let (client, peer) = (url(port), url(port + 1));
    let data = directory.path().join("store");
    let log = std::fs::File::create(directory.path().join("store.log")).expect("a log file");
    let child = Command::new(&binary)
        .args(["--name", "test", "--data-dir"])
        .arg(&data)
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .args(["--initial-cluster", &format!("test={peer}")])
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap_or_else(|error| {
            panic!("cannot start the store {binary:?} (Debian: etcd-server): {error}")
        });
    (child, client)
}

fn ca_parameters() -> rcgen::CertificateParams {
    let mut ca = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca
}

/// Writes `FILE.crt` and `FILE.key`, signed by the directory's CA, for clients and for servers on
/// loopback.
pub fn write_identity(directory: &Path, file: &str, name: &str, organization: &str) {
    let ca_key = std::fs::read_to_string(directory.join("ca.key")).expect("the CA's key");
    let issuer = rcgen::Issuer::new(
        ca_parameters(),
        rcgen::KeyPair::from_pem(&ca_key).expect("a key"),
    );
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut parameters = rcgen::CertificateParams::new(names).expect("parameters");
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters
        .distinguished_name
        .push(rcgen::DnType::CommonName, name);
    if !organization.is_empty() {
        parameters
            .distinguished_name
            .push(rcgen::DnType::OrganizationName, organization);
    }
    let certificate = parameters.signed_by(&key, &issuer).expect("signed");
    std::fs::write(directory.join(format!("{file}.crt")), certificate.pem())
        .expect("a writable directory");
    std::fs::write(directory.join(format!("{file}.key")), key.serialize_pem())
        .expect("a writable directory");
}

fn write_identities(directory: &TempDir) {
    let write = |name: &str, text: &str| {
        std::fs::write(directory.path().join(name), text).expect("a writable directory")
    };
    let ca_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    write(
        "ca.crt",
        &ca_parameters()
            .self_signed(&ca_key)
            .expect("self-signed")
            .pem(),
    );
    write("ca.key", &ca_key.serialize_pem());
    for (file, name, organization) in [
        ("server", "kube-apiserver", ""),
        ("admin", "kubernetes-admin", "system:masters"),
        ("kcm", "system:kube-controller-manager", ""),
        ("front-proxy", "front-proxy-client", ""),
    ] {
        write_identity(directory.path(), file, name, organization);
    }
    write(
        "sa.key",
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .expect("a key")
            .serialize_pem(),
    );
    write(
        "tokens.csv",
        &format!("{ADMIN},admin,1,\"system:masters\"\n{NOBODY},nobody,2\n"),
    );
}

/// A server in a thread of its own; comes back when it listens.
async fn serve(
    directory: &TempDir,
    endpoint: &str,
    flags: &[String],
    shutdown: &Shutdown,
) -> (Addresses, std::thread::JoinHandle<()>) {
    let file = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let common = [
        "apiserver",
        "--etcd-servers",
        endpoint,
        "--bind-address=127.0.0.1",
        "--secure-port=0",
        "--grpc-port=0",
        "--advertise-address=127.0.0.1",
        "--tls-cert-file",
        &file("server.crt"),
        "--tls-private-key-file",
        &file("server.key"),
        "--client-ca-file",
        &file("ca.crt"),
        "--proxy-client-cert-file",
        &file("front-proxy.crt"),
        "--proxy-client-key-file",
        &file("front-proxy.key"),
        "--requestheader-client-ca-file",
        &file("ca.crt"),
        "--service-account-signing-key-file",
        &file("sa.key"),
        "--cluster-signing-cert-file",
        &file("ca.crt"),
        "--cluster-signing-key-file",
        &file("ca.key"),
        "--token-auth-file",
        &file("tokens.csv"),
    ];
    let options =
        apiserver::Options::parse_from(common.into_iter().chain(flags.iter().map(String::as_str)));
    let (told, addresses) = tokio::sync::oneshot::channel();
    let shutdown = shutdown.clone();
    let server = std::thread::spawn(move || {
        let runtime = || {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
        };
        let system = actix::System::with_tokio_rt(|| runtime().expect("a runtime"));
        system.block_on(async move {
            let process = Process::within_system("apiserver", shutdown);
            let listening = |addresses| {
                let _ = told.send(addresses);
            };
            apiserver::run(options, process, Box::new(listening))
                .await
                .expect("the server runs");
        });
    });
    let addresses = tokio::time::timeout(Duration::from_secs(60), addresses)
        .await
        .expect("the server listens within a minute")
        .expect("the server listens");
    (addresses, server)
}

impl Cluster {
    /// Comes back when the server is ready.
    pub async fn start() -> Cluster {
        Cluster::start_with(|_| Vec::new()).await
    }

    pub async fn with_admin() -> (Cluster, Rest) {
        let cluster = Cluster::start().await;
        let admin = cluster.rest(ADMIN).await;
        (cluster, admin)
    }

    /// The same with further flags. `prepare` may write files into the cluster's directory, which
    /// has the CA and identities already.
    pub async fn start_with(prepare: impl FnOnce(&Path) -> Vec<String>) -> Cluster {
        let directory = TempDir::new().expect("a temporary directory");
        write_identities(&directory);
        let flags = prepare(directory.path());
        let (store, endpoint) = start_store(&directory);
        let file = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
        let admin = TlsFiles::new(file("ca.crt"), file("admin.crt"), file("admin.key"));
        let tls = Arc::new(admin.client_config().expect("a client configuration"));
        let shutdown = Shutdown::new();
        let (addresses, server) = serve(&directory, &endpoint, &flags, &shutdown).await;
        let cluster = Cluster {
            addresses,
            directory,
            endpoint,
            flags,
            store,
            shutdown,
            server: Some(server),
            tls,
        };
        cluster.until_ready().await;
        cluster
    }

    /// Ends the server in order and starts another on the same store, at other ports.
    pub async fn restart(&mut self) {
        self.end_server();
        self.shutdown = Shutdown::new();
        let (addresses, server) =
            serve(&self.directory, &self.endpoint, &self.flags, &self.shutdown).await;
        (self.addresses, self.server) = (addresses, Some(server));
        self.until_ready().await;
    }

    /// Stores an object as an earlier release may have, past all rules.
    pub fn plant(&self, key: &str, object: &Value) {
        let mut put = Command::new("etcdctl");
        let output = put
            .args([
                "--endpoints",
                &self.endpoint,
                "put",
                key,
                &object.to_string(),
            ])
            .output();
        let output = output.expect("etcdctl (Debian: etcd-client)");
        assert!(output.status.success(), "{output:?}");
    }

    fn end_server(&mut self) {
        self.shutdown.begin();
        if let Some(server) = self.server.take() {
            let _ = server.join();
        }
    }

    async fn until_ready(&self) {
        let mut client = self.rest(ADMIN).await;
        loop {
            if client.send(Method::GET, "/readyz", &[], "").await.0 == StatusCode::OK {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// A connection with a bearer token; the empty token shows the admin's certificate instead.
    pub async fn rest(&self, token: &str) -> Rest {
        let tls = if token.is_empty() {
            self.tls.clone()
        } else {
            self.anonymous_tls()
        };
        self.http1(tls, token).await
    }

    async fn http1(&self, tls: Arc<rustls::ClientConfig>, token: &str) -> Rest {
        let stream = self.connect(tls).await;
        let (sender, connection) = hyper::client::conn::http1::handshake(stream)
            .await
            .expect("HTTP");
        tokio::spawn(connection.with_upgrades());
        Rest {
            sender,
            token: token.to_owned(),
        }
    }

    /// A connection that shows the certificate `NAME.crt` of the cluster's directory.
    pub async fn with_certificate(&self, name: &str) -> Rest {
        let file = |name: &str| self.directory.path().join(name);
        let files = TlsFiles::new(
            file("ca.crt"),
            file(&format!("{name}.crt")),
            file(&format!("{name}.key")),
        );
        self.http1(
            Arc::new(files.client_config().expect("a client configuration")),
            "",
        )
        .await
    }

    /// A connection that shows neither a certificate nor a token.
    pub async fn anonymous(&self) -> Rest {
        let mut rest = self.rest("none").await;
        rest.token.clear();
        rest
    }

    /// A connection for many requests at once, as client-go has one, with the admin's certificate.
    pub async fn http2(&self) -> http2::SendRequest<Full<Bytes>> {
        let stream = TokioIo::new(self.raw_http2().await);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream)
            .await
            .expect("HTTP");
        tokio::spawn(connection);
        sender
    }

    /// The same before any of HTTP/2 has been spoken.
    pub async fn raw_http2(&self) -> TlsStream<TcpStream> {
        let mut tls = (*self.tls).clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        self.connect(Arc::new(tls)).await.into_inner()
    }

    /// A TLS connection without a certificate, for requests that no HTTP library would send.
    pub async fn raw(&self) -> TlsStream<TcpStream> {
        self.connect(self.anonymous_tls()).await.into_inner()
    }

    /// The same with the administrator's certificate.
    pub async fn raw_as_admin(&self) -> TlsStream<TcpStream> {
        self.connect(self.tls.clone()).await.into_inner()
    }

    async fn connect(&self, tls: Arc<rustls::ClientConfig>) -> TokioIo<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(self.addresses.rest)
            .await
            .expect("a connection");
        let name = rustls::pki_types::ServerName::try_from("localhost").expect("a name");
        TokioIo::new(
            tokio_rustls::TlsConnector::from(tls)
                .connect(name, stream)
                .await
                .expect("TLS"),
        )
    }

    fn anonymous_tls(&self) -> Arc<rustls::ClientConfig> {
        use rustls::pki_types::CertificateDer;
        use rustls::pki_types::pem::PemObject;
        let ca =
            CertificateDer::from_pem_file(self.directory.path().join("ca.crt")).expect("the CA");
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca).expect("a CA");
        Arc::new(
            keelson_tls::client()
                .with_root_certificates(roots)
                .with_no_client_auth(),
        )
    }

    /// The gRPC port with the identity of `file` (admin, kcm).
    pub async fn grpc(&self, file: &str) -> ApiClient<Channel> {
        ApiClient::new(self.grpc_connection(file).await)
    }

    pub async fn grpc_connection(&self, file: &str) -> Channel {
        let read =
            |name: String| std::fs::read(self.directory.path().join(name)).expect("an identity");
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read("ca.crt".to_owned())))
            .identity(Identity::from_pem(
                read(format!("{file}.crt")),
                read(format!("{file}.key")),
            ));
        let url = format!("https://localhost:{}", self.addresses.grpc.port());
        let endpoint = Channel::from_shared(url)
            .expect("a URL")
            .tls_config(tls)
            .expect("TLS");
        endpoint.connect().await.expect("a connection")
    }
}

pub struct Rest {
    sender: hyper::client::conn::http1::SendRequest<Full<Bytes>>,
    token: String,
}

impl Rest {
    pub async fn open(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> hyper::Response<Incoming> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost");
        if !self.token.is_empty() {
            request = request.header("authorization", format!("Bearer {}", self.token));
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request
            .body(Full::new(Bytes::copy_from_slice(body.as_bytes())))
            .expect("a request");
        self.sender.ready().await.expect("an open connection");
        self.sender.send_request(request).await.expect("a response")
    }

    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> (StatusCode, http::HeaderMap, Bytes) {
        let response = self.open(method, path, headers, body).await;
        let (parts, body) = response.into_parts();
        (
            parts.status,
            parts.headers,
            body.collect().await.expect("a body").to_bytes(),
        )
    }

    /// Asks for the object, or the Status of its absence, until it is as wanted.
    pub async fn once(&mut self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(path, async || {
            let (_, found) = self.json(Method::GET, path, Value::Null).await;
            if is_wanted(&found) {
                Ok(found)
            } else {
                Err(found)
            }
        })
        .await
    }

    /// Creates an object, which must succeed.
    pub async fn create(&mut self, path: &str, object: Value) -> Value {
        let (code, made) = self.json(Method::POST, path, object).await;
        assert_eq!(code, 201, "{path}: {made}");
        made
    }

    /// Gives a user these RBAC rules in the namespace `default`.
    pub async fn grant(&mut self, user: &str, rules: Value) {
        let group = "rbac.authorization.k8s.io";
        let metadata = serde_json::json!({ "generateName": "granted-" });
        let role = serde_json::json!({ "metadata": metadata, "rules": rules });
        let role = self
            .create(&format!("/apis/{group}/v1/namespaces/default/roles"), role)
            .await;
        let binding = serde_json::json!({
            "metadata": metadata,
            "roleRef": { "apiGroup": group, "kind": "Role", "name": role["metadata"]["name"] },
            "subjects": [{ "kind": "User", "name": user }],
        });
        self.create(
            &format!("/apis/{group}/v1/namespaces/default/rolebindings"),
            binding,
        )
        .await;
    }

    /// JSON there and back.
    pub async fn json(&mut self, method: Method, path: &str, body: Value) -> (u16, Value) {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let text = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (status, _, bytes) = self
            .send(method, path, &[("content-type", content_type)], &text)
            .await;
        (
            status.as_u16(),
            serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        )
    }
}

/// A watch, event by event.
pub struct Events {
    body: Incoming,
    rest: Vec<u8>,
}

impl Events {
    pub fn new(body: Incoming) -> Events {
        Events {
            body,
            rest: Vec::new(),
        }
    }

    /// The next event; None when the stream ended. A minute without one is a failure.
    pub async fn next(&mut self) -> Option<Value> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.rest[searched..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.rest.drain(..=searched + end).collect();
                return Some(serde_json::from_slice(&line).expect("an event in JSON"));
            }
            searched = self.rest.len();
            let frame = tokio::time::timeout(Duration::from_secs(60), self.body.frame())
                .await
                .expect("an event in a minute");
            match frame?.expect("an open stream").into_data() {
                Ok(data) => self.rest.extend_from_slice(&data),
                Err(_) => return None,
            }
        }
    }
}
