//! An HTTPS server on loopback that responds to JSON with JSON, as extenders do.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::Value;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned, crypto};

use super::Result;

/// Listens until the test process ends.
pub struct JsonServer {
    pub address: SocketAddr,
    /// Its certificate, as PEM in Base64.
    pub ca: String,
}

impl JsonServer {
    /// The only name in its certificate.
    pub const NAME: &str = "server.test";

    /// `response` gets the path and the body of a request. Its error becomes a 500.
    pub fn start(
        response: impl Fn(&str, &Value) -> Result<Value> + Send + 'static,
    ) -> Result<Self> {
        Self::named(Self::NAME, response)
    }

    /// The same with a certificate for its address, as a webhook's URL needs it.
    pub fn start_at_address(
        response: impl Fn(&str, &Value) -> Result<Value> + Send + 'static,
    ) -> Result<Self> {
        Self::named("127.0.0.1", response)
    }

    fn named(
        name: &str,
        response: impl Fn(&str, &Value) -> Result<Value> + Send + 'static,
    ) -> Result<Self> {
        let identity = rcgen::generate_simple_self_signed([name.to_owned()])?;
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let tls = ServerConfig::builder_with_provider(crypto::aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
        let (tls, listener) = (Arc::new(tls), TcpListener::bind("127.0.0.1:0")?);
        let address = listener.local_addr()?;
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The caller tells of a connection that broke.
                let _ = serve(stream, tls.clone(), &response);
            }
        });
        Ok(Self {
            address,
            ca: BASE64_STANDARD.encode(identity.cert.pem()),
        })
    }
}

fn serve(
    stream: TcpStream,
    tls: Arc<ServerConfig>,
    response: impl Fn(&str, &Value) -> Result<Value>,
) -> Result<()> {
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(tls)?, stream));
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))
        .ok_or("it tells no length")?;
    let mut body = vec![0; length.parse()?];
    stream.read_exact(&mut body)?;
    let (code, body) = match response(
        head.split(' ').nth(1).unwrap_or_default(),
        &serde_json::from_slice(&body)?,
    ) {
        Ok(body) => ("200 OK", body.to_string()),
        Err(error) => ("500 Internal Server Error", error.to_string()),
    };
    write!(
        stream.get_mut(),
        "HTTP/1.1 {code}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?;
    Ok(stream.get_mut().flush()?)
}
