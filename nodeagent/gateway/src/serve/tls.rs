//! Reads a client's hello, and by its server name either ends the TLS here or leaves it to a backend.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use keelson_routing::rule::Rule;
use keelson_routing::table::Frontend;
use rustls::ServerConfig;
use rustls::pki_types::ServerName;
use rustls::server::{Acceptor, ParsedCertificate, ResolvesServerCertUsingSni};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::server::StartHandshake;

use super::dial::Stream;
use super::{Secrets, Server};

const LARGEST_HELLO: usize = 32 << 10;
/// Certificates that are examined for one handshake.
const CANDIDATES: usize = 16;

/// Each handshake has a copy with its certificate. They share the cache of sessions.
static CONFIGURATION: LazyLock<ServerConfig> = LazyLock::new(|| {
    let none = Arc::new(ResolvesServerCertUsingSni::new());
    let mut configuration = ServerConfig::builder().with_no_client_auth().with_cert_resolver(none);
    configuration.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    configuration
});

static SELF_SIGNED: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(|| {
    let mut parameters = rcgen::CertificateParams::new(["gateway.invalid".to_owned()]).ok()?;
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "Keelson gateway: this host has no certificate");
    let key = rcgen::KeyPair::generate().ok()?;
    let certificate = parameters.self_signed(&key).ok()?.pem();
    keelson_routing::certificate::load(certificate.as_bytes(), key.serialize_pem().as_bytes()).ok().map(Arc::new)
});

pub enum Accepted {
    Terminated(Box<dyn Stream>),
    /// `hello` is what has been read from the stream.
    Passthrough {
        stream: TcpStream,
        hello: Vec<u8>,
        rule: Arc<Rule>,
    },
}

pub async fn accept(server: &Server, mut stream: TcpStream, destination: SocketAddr) -> io::Result<Accepted> {
    let (mut acceptor, mut hello, mut fed) = (Acceptor::default(), Vec::with_capacity(2048), 0);
    let accepted = loop {
        if fed == hello.len() && (fed > LARGEST_HELLO || stream.read_buf(&mut hello).await? == 0) {
            return Err(io::Error::other("the client sent no complete hello"));
        }
        while fed < hello.len() {
            fed += acceptor.read_tls(&mut &hello[fed..])?.max(1);
        }
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            break accepted;
        }
    };
    let name = accepted.client_hello().server_name().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
    let certificate = {
        let routes = server.routes.load();
        let frontend = routes.table.frontends.get(&routes.table.site(destination.ip(), destination.port()));
        if let Some(rule) = frontend.and_then(|frontend| frontend.passthrough(&name)) {
            return Ok(Accepted::Passthrough { stream, hello, rule: rule.clone() });
        }
        frontend.and_then(|frontend| certificate(frontend, &server.secrets.load(), &name))
    };
    let certificate = certificate.ok_or_else(|| io::Error::other(format!("there is no certificate for {name:?}")))?;
    let mut configuration = CONFIGURATION.clone();
    configuration.cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
    let stream = StartHandshake::from_parts(accepted, stream).into_stream(Arc::new(configuration)).await?;
    Ok(Accepted::Terminated(Box::new(stream)))
}

/// Of several, the first that is valid for the name.
fn certificate(frontend: &Frontend, secrets: &Secrets, name: &str) -> Option<Arc<CertifiedKey>> {
    let loaded = frontend.certificates(name).filter_map(|secret| secrets.certificates.get(secret));
    let candidates: Vec<&Arc<CertifiedKey>> = loaded.take(CANDIDATES).collect();
    let names_it = |candidate: &CertifiedKey| {
        let parsed = ParsedCertificate::try_from(candidate.cert.first()?).ok()?;
        rustls::client::verify_server_name(&parsed, &ServerName::try_from(name).ok()?).ok()
    };
    let fitting = candidates.iter().find(|candidate| candidates.len() == 1 || names_it(candidate).is_some());
    let chosen = fitting.or(candidates.first()).map(|chosen| Arc::clone(chosen));
    chosen.or_else(|| if frontend.self_signed { SELF_SIGNED.clone() } else { None })
}
