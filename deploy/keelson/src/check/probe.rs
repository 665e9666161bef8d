//! Live requests to the cluster's own listeners on this machine.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use keelson_machine::cluster::Layout;
use keelson_tls::Bundle;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Outcome;
use super::report::{fail, pass};

const TIMEOUT: Duration = Duration::from_secs(10);
/// IANA's numbers of suites with RC4, 3DES, CBC, or without forward secrecy.
const WEAK_SUITES: [u16; 16] = [
    0x0005, 0x000a, 0x002f, 0x0035, 0x003c, 0x009c, 0x009d, 0xc007, 0xc009, 0xc00a, 0xc011, 0xc012,
    0xc013, 0xc014, 0xc023, 0xc027,
];

/// A TLS listener, and a name in its certificate.
pub struct Listener<'a> {
    pub layout: &'a Layout,
    pub address: SocketAddr,
    pub name: &'a str,
}

async fn within_timeout<Done>(work: impl Future<Output = io::Result<Done>>) -> io::Result<Done> {
    tokio::time::timeout(TIMEOUT, work).await?
}

impl Listener<'_> {
    async fn connect(&self, identity: Option<&str>) -> io::Result<TlsStream<TcpStream>> {
        let configuration = match identity {
            Some(name) => self
                .layout
                .identity(name)
                .load()
                .and_then(|it| it.client_config())
                .map_err(io::Error::other)?,
            None => {
                let ca = std::fs::read(self.layout.pki_file("ca", "crt"))?;
                Bundle::of_cluster(&ca)
                    .map_err(io::Error::other)?
                    .client_config()
                    .with_no_client_auth()
            }
        };
        let name = ServerName::try_from(self.name.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(configuration))
            .connect(name, TcpStream::connect(self.address).await?)
            .await
    }

    /// The status code of a GET with one of this machine's identities, or without credentials.
    pub async fn get(&self, identity: Option<&str>, path: &str) -> io::Result<u16> {
        within_timeout(async {
            let response =
                keelson_process::send_get(self.connect(identity).await?, self.name, path).await?;
            Ok(response.status().as_u16())
        })
        .await
    }

    pub async fn has_no_profiling(&self) -> Outcome {
        match self.get(Some("admin"), "/debug/pprof/").await {
            Ok(200) => fail("GET /debug/pprof/ is served", "keelson upgrade"),
            Ok(code) => pass(format!("the administrator's GET /debug/pprof/ gets {code}")),
            Err(error) => self.unreachable(&error),
        }
    }

    /// With TLS 1.3 the server's rejection arrives after the client has finished its handshake.
    pub async fn requires_certificate(&self, remediation: String) -> Outcome {
        let mut stream = match within_timeout(self.connect(None)).await {
            Ok(stream) => stream,
            Err(error) => return self.unreachable(&error),
        };
        match tokio::time::timeout(TIMEOUT, stream.read(&mut [0])).await {
            Ok(Err(_) | Ok(0)) => pass(format!(
                "{} rejects a connection without a certificate",
                self.address
            )),
            _ => fail(
                format!(
                    "{} accepts a connection without a certificate",
                    self.address
                ),
                remediation,
            ),
        }
    }

    pub async fn has_only_strong_ciphers(&self) -> Outcome {
        const HANDSHAKE: u8 = 22;
        let first_byte = within_timeout(async {
            let mut stream = TcpStream::connect(self.address).await?;
            stream.write_all(&weak_client_hello()).await?;
            Ok(stream.read_u8().await.ok())
        });
        match first_byte.await {
            Ok(Some(HANDSHAKE)) => fail(
                format!("{} accepts a weak cipher suite", self.address),
                "keelson upgrade",
            ),
            Ok(_) => {
                pass("a handshake that offers only RC4, 3DES, CBC and RSA key exchange is rejected")
            }
            Err(error) => self.unreachable(&error),
        }
    }

    pub fn unreachable(&self, error: &io::Error) -> Outcome {
        fail(
            format!(
                "cannot be evaluated, since a request to {} fails: {error}",
                self.address
            ),
            "see keelson status",
        )
    }
}

/// A ClientHello of TLS 1.2 (RFC 5246, 7.4.1.2), by hand: our TLS library cannot offer these
/// suites.
fn weak_client_hello() -> Vec<u8> {
    let with_length = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let groups = [0, 10, 0, 6, 0, 4, 0, 29, 0, 23];
    let point_formats = [0, 11, 0, 2, 1, 0];
    let signatures = [0, 13, 0, 8, 0, 6, 4, 3, 8, 4, 4, 1];
    let extensions = with_length(&[&groups[..], &point_formats, &signatures].concat());
    let suites = with_length(&WEAK_SUITES.map(u16::to_be_bytes).concat());
    let hello = [
        &[3, 3][..],
        &rand::random::<[u8; 32]>(),
        &[0],
        &suites,
        &[1, 0],
        &extensions,
    ]
    .concat();
    [
        &[22, 3, 1][..],
        &with_length(&[&[1, 0][..], &with_length(&hello)].concat()),
    ]
    .concat()
}
