//! Reads a client's hello, and by its server name either ends the TLS here or leaves it to a
//! backend.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use keelson_routing::rule::Rule;
use keelson_routing::table::Frontend;
use rustls::ServerConfig;
use rustls::pki_types::ServerName;
use rustls::server::{
    Acceptor, NoServerSessionStorage, ParsedCertificate, ResolvesServerCertUsingSni,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::server::StartHandshake;

use super::client_certificate::{Asking, Presented};
use super::dial::Stream;
use super::socket::{Handle, Socket};
use super::{Secrets, Server};

const MAX_HELLO_BYTES: usize = 32 << 10;
/// Certificates that are examined for one handshake.
const CANDIDATES: usize = 16;
/// Bytes of a public key, more than RSA with 3,072 bits has. A signature with a larger key takes 5
/// to 50 ms.
const LARGE_KEY: usize = 450;

/// Each handshake has a copy with its certificate. They share the cache of sessions.
static CONFIGURATION: LazyLock<ServerConfig> = LazyLock::new(|| {
    let none = Arc::new(ResolvesServerCertUsingSni::new());
    let mut configuration = keelson_tls::server()
        .with_no_client_auth()
        .with_cert_resolver(none);
    configuration.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    configuration
});

static SELF_SIGNED: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(|| {
    let mut parameters = rcgen::CertificateParams::new(["gateway.invalid".to_owned()]).ok()?;
    parameters.distinguished_name.push(
        rcgen::DnType::CommonName,
        "Keelson gateway: this host has no certificate",
    );
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let certificate = parameters.self_signed(&key).ok()?.pem();
    keelson_routing::certificate::load(certificate.as_bytes(), key.serialize_pem().as_bytes())
        .ok()
        .map(Arc::new)
});

/// The server name that a client has asked for, and the certificate that it got.
pub struct Greeting {
    pub name: String,
    certificate: Arc<CertifiedKey>,
    /// None if it was not asked for a certificate of its own.
    pub presented: Option<Presented>,
}

impl Greeting {
    pub fn vouches_for(&self, host: &str) -> bool {
        is_valid_for(&self.certificate, host)
    }
}

pub enum Accepted {
    Terminated(Box<dyn Stream>, Handle, Greeting),
    /// `hello` is what has been read from the stream.
    Passthrough {
        stream: TcpStream,
        hello: Vec<u8>,
        rule: Arc<Rule>,
    },
}

pub async fn accept(
    server: &Server,
    mut stream: TcpStream,
    destination: SocketAddr,
) -> io::Result<Accepted> {
    let (mut acceptor, mut hello, mut fed) = (Acceptor::default(), Vec::with_capacity(2048), 0);
    let accepted = loop {
        if fed == hello.len() && (fed > MAX_HELLO_BYTES || stream.read_buf(&mut hello).await? == 0)
        {
            return Err(io::Error::other("the client sent no complete hello"));
        }
        while fed < hello.len() {
            fed += acceptor.read_tls(&mut &hello[fed..])?.max(1);
        }
        if let Some(accepted) = acceptor
            .accept()
            .map_err(|(error, _)| io::Error::other(error))?
        {
            break accepted;
        }
    };
    let name = accepted
        .client_hello()
        .server_name()
        .unwrap_or_default()
        .trim_end_matches('.')
        .to_ascii_lowercase();
    let (certificate, asking) = {
        let routes = server.routes.load();
        let frontend = routes
            .table
            .frontends
            .get(&routes.table.site(destination.ip(), destination.port()));
        if let Some(rule) = frontend.and_then(|frontend| frontend.passthrough(&name)) {
            return Ok(Accepted::Passthrough {
                stream,
                hello,
                rule: rule.clone(),
            });
        }
        let secrets = server.secrets.load();
        let authority = frontend
            .and_then(|frontend| secrets.authorities.get(frontend.client_authority(&name)?));
        (
            frontend.and_then(|frontend| certificate(frontend, &secrets, &name)),
            authority.map(|it| Asking::new(it)),
        )
    };
    let (namespace, certificate) = certificate
        .ok_or_else(|| io::Error::other(format!("there is no certificate for {name:?}")))?;
    let is_asked = asking.is_some();
    let mut configuration = asking.map_or_else(|| CONFIGURATION.clone(), with_client_auth);
    configuration.cert_resolver = Arc::new(SingleCertAndKey::from(certificate.clone()));
    let (stream, socket) = Socket::new(stream);
    // This computes the server's first flight, with its signature. The future that it returns sends
    // it.
    let sign =
        move || StartHandshake::from_parts(accepted, stream).into_stream(Arc::new(configuration));
    let handshake = match namespace.filter(|_| {
        certificate
            .key
            .public_key()
            .is_some_and(|key| key.len() > LARGE_KEY)
    }) {
        Some(namespace) => server
            .signing
            .run(&namespace, sign)
            .await
            .ok_or_else(|| io::Error::other("too many handshakes wait"))?,
        None => sign(),
    };
    let stream = handshake.await?;
    let presented = is_asked.then(|| Presented::new(stream.get_ref().1.peer_certificates()));
    Ok(Accepted::Terminated(
        Box::new(stream),
        socket,
        Greeting {
            name,
            certificate,
            presented,
        },
    ))
}

/// It resumes no session, or a client that once came without a certificate would not be asked
/// again.
fn with_client_auth(asking: Asking) -> ServerConfig {
    let builder = keelson_tls::server().with_client_cert_verifier(Arc::new(asking));
    let mut configuration = builder.with_cert_resolver(CONFIGURATION.cert_resolver.clone());
    configuration
        .alpn_protocols
        .clone_from(&CONFIGURATION.alpn_protocols);
    (
        configuration.session_storage,
        configuration.send_tls13_tickets,
    ) = (Arc::new(NoServerSessionStorage {}), 0);
    configuration
}

fn is_valid_for(certificate: &CertifiedKey, name: &str) -> bool {
    let parsed = certificate
        .cert
        .first()
        .and_then(|first| ParsedCertificate::try_from(first).ok());
    let both = parsed.zip(ServerName::try_from(name).ok());
    both.is_some_and(|(parsed, name)| rustls::client::verify_server_name(&parsed, &name).is_ok())
}

/// Returns the certificate for a name, with the namespace of its Secret. Among several candidates,
/// the first that is valid for the name wins.
fn certificate(
    frontend: &Frontend,
    secrets: &Secrets,
    name: &str,
) -> Option<(Option<Arc<str>>, Arc<CertifiedKey>)> {
    let loaded = frontend
        .certificates(name)
        .filter_map(|secret| secrets.certificates.get_key_value(secret));
    let candidates: Vec<_> = loaded.take(CANDIDATES).collect();
    let fitting = candidates
        .iter()
        .find(|(_, candidate)| candidates.len() == 1 || is_valid_for(candidate, name));
    match fitting.or(candidates.first()) {
        Some((secret, chosen)) => Some((Some(secret.namespace.clone()), Arc::clone(chosen))),
        None => Some((None, SELF_SIGNED.clone().filter(|_| frontend.self_signed)?)),
    }
}
