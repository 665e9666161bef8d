//! TLS configurations that follow their files: a renewed certificate or another CA counts from the
//! next handshake on, and connections that are open stay so.
//!
//! Each handshake reads the files, which costs far less than its signature. Sessions are not
//! resumed: that would let a peer in by what was trusted before. A component refuses a peer of
//! another [incarnation](super::incarnation) than its own certificate's.

use std::fmt::{self, Debug, Formatter};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keelson_tls::{Bundle, ClientAuth, Error, TlsMaterial, chain, client_verifier, key, provider};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::files::{TlsFiles, read};
use super::incarnation::{self, Component};

impl TlsFiles {
    /// Builds a TLS server configuration that rereads the files at each handshake. The caller sets
    /// the ALPN protocols.
    pub fn server_config(&self, client_auth: ClientAuth) -> Result<ServerConfig, Error> {
        provider();
        let make = move |pem: &[Vec<u8>]| {
            let (chains, own) = (
                client_verifier(&pem[0], client_auth)?,
                Component::of_pem(&pem[1]),
            );
            Ok(Arc::new(Clients {
                chains,
                own,
                client_auth,
            }))
        };
        let verifier = Live::new(&[&self.ca, &self.certificate], Box::new(make))?;
        let mut config = keelson_tls::server()
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.certified_key()?);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Builds a TLS client configuration that presents the certificate, trusts only the CA, and
    /// rereads the files at each handshake.
    pub fn client_config(&self) -> Result<ClientConfig, Error> {
        provider();
        let verifier = Live::new(
            &[&self.ca, &self.certificate],
            Box::new(|pem| Servers::new(&pem[0], &pem[1])),
        )?;
        let builder = keelson_tls::client()
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = builder.with_client_cert_resolver(self.certified_key()?);
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Loads this identity's certificate and key, in a form that follows changes of their files.
    fn certified_key(&self) -> Result<Arc<Live<CertifiedKey>>, Error> {
        let make = |pem: &[Vec<u8>]| {
            Ok(Arc::new(CertifiedKey::from_der(
                chain(&pem[0])?,
                key(&pem[1])?,
                &provider(),
            )?))
        };
        Live::new(&[&self.certificate, &self.key], Box::new(make))
    }
}

/// Verifies servers as [`TlsFiles::client_config`] does, for a client that builds its own
/// configuration.
pub fn server_verifier(own: &TlsMaterial) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    provider();
    let servers = Servers::new(&own.ca, &own.certificate)?;
    Ok(Live::new(&[], Box::new(move |_| Ok(servers.clone())))?)
}

/// Holds what a client needs to verify servers: the verifier of certificate chains, and its own
/// incarnation.
struct Servers {
    chains: Arc<dyn ServerCertVerifier>,
    own: Option<Component>,
}

impl Servers {
    fn new(ca: &[u8], certificate: &[u8]) -> Result<Arc<Servers>, Error> {
        let chains = Bundle::of_cluster(ca)?.server_verifier();
        Ok(Arc::new(Servers {
            chains,
            own: Component::of_pem(certificate),
        }))
    }
}

/// Holds what a server needs to verify clients: the verifier of certificate chains, and its own
/// incarnation.
struct Clients {
    chains: Arc<dyn ClientCertVerifier>,
    own: Option<Component>,
    client_auth: ClientAuth,
}

/// The bytes of each watched file.
type Contents = Vec<Vec<u8>>;
/// A function that builds a value from the contents of the watched files.
type Make<Made> = Box<dyn Fn(&[Vec<u8>]) -> Result<Arc<Made>, Error> + Send + Sync>;

/// A value that is built from files, and built again when their contents change.
struct Live<Made: ?Sized> {
    paths: Vec<PathBuf>,
    make: Make<Made>,
    /// The contents that were read last, and the last value that was built successfully.
    last: Mutex<(Contents, Arc<Made>)>,
}

fn read_all(paths: &[PathBuf]) -> Result<Contents, Error> {
    paths.iter().map(|path| read(path)).collect()
}

impl<Made: ?Sized> Live<Made> {
    fn new(paths: &[&Path], make: Make<Made>) -> Result<Arc<Self>, Error> {
        let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
        let contents = read_all(&paths)?;
        let made = make(&contents)?;
        Ok(Arc::new(Self {
            paths,
            make,
            last: Mutex::new((contents, made)),
        }))
    }

    /// Rereads the files and returns the current value. If they are missing or do not fit together,
    /// the previous value stays, because a key and its certificate are not replaced in one step.
    fn reload(&self) -> Arc<Made> {
        let contents = read_all(&self.paths);
        let mut last = self.last.lock();
        if let Some(contents) = contents.ok().filter(|contents| *contents != last.0) {
            match (self.make)(&contents) {
                Ok(made) => last.1 = made,
                Err(error) => {
                    tracing::warn!(files = ?self.paths, %error, "going on with what the files held before")
                }
            }
            last.0 = contents;
        }
        last.1.clone()
    }

    /// Returns the last value without reading the files.
    fn cached(&self) -> Arc<Made> {
        self.last.lock().1.clone()
    }
}

impl<Made: ?Sized> Debug for Live<Made> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        self.paths.fmt(formatter)
    }
}

impl ResolvesServerCert for Live<CertifiedKey> {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.reload())
    }
}

impl ResolvesClientCert for Live<CertifiedKey> {
    fn resolve(
        &self,
        _issuers: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.reload())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Implements the signature checks that client and server verifiers share, for which rustls has no
/// common trait.
macro_rules! signatures {
    ($($method:ident),*) => {
        $(fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.cached().chains.$method(message, certificate, signed)
        })*

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Live<Servers> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let servers = self.reload();
        let verified =
            servers
                .chains
                .verify_server_cert(certificate, intermediates, name, ocsp, now)?;
        incarnation::check_server(servers.own, certificate).map(|()| verified)
    }

    signatures!(verify_tls12_signature, verify_tls13_signature);
}

impl ClientCertVerifier for Live<Clients> {
    fn offer_client_auth(&self) -> bool {
        self.cached().chains.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.cached().chains.client_auth_mandatory()
    }

    /// Names no CAs, so that a client sends whatever certificate it has. A list of names could not
    /// change with the files.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let clients = self.reload();
        let verified = clients
            .chains
            .verify_client_cert(certificate, intermediates, now)?;
        incarnation::check_client(clients.own, certificate, clients.client_auth).map(|()| verified)
    }

    signatures!(verify_tls12_signature, verify_tls13_signature);
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::identity::files::tests::material;

    #[tokio::test]
    async fn a_ca_is_changed_in_steps_under_an_open_connection() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |path: &Path, content: &[u8]| std::fs::write(path, content).expect("written");
        let (old, new) = (material(), material());
        let [server, client] = ["server", "client"].map(|name| {
            let file = directory.path().join(name);
            let files = TlsFiles::new(file.with_file_name("ca"), file.with_extension("crt"), file);
            write(&files.ca, &old.ca);
            write(&files.certificate, &old.certificate);
            write(&files.key, &old.key);
            files
        });
        let acceptor = TlsAcceptor::from(Arc::new(
            server
                .server_config(ClientAuth::Required)
                .expect("a server"),
        ));
        let connector = TlsConnector::from(Arc::new(client.client_config().expect("a client")));
        let shake = async || {
            let (near, far) = tokio::io::duplex(1 << 16);
            tokio::try_join!(
                connector.connect("localhost".try_into().expect("a name"), near),
                acceptor.accept(far)
            )
        };
        let (mut near, mut far) = shake().await.expect("all is old");

        write(&server.key, &new.key);
        shake().await.expect("half of a renewal changes nothing");
        write(&server.certificate, &new.certificate);
        shake().await.expect_err("the server's CA is not known yet");
        write(&server.ca, &[&old.ca[..], &new.ca].concat());
        shake().await.expect("both are trusted");
        write(&server.ca, &new.ca);
        shake().await.expect_err("the client's CA is known no more");
        write(&client.key, &new.key);
        write(&client.certificate, &new.certificate);
        shake().await.expect("all is new");

        near.write_u8(7).await.expect("sent");
        assert_eq!(
            far.read_u8().await.expect("the first connection is open"),
            7
        );
    }
}
