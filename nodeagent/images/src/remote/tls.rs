//! Whom a pull trusts, and which certificate it shows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keelson_formats::text;
use keelson_process::dial;
use keelson_process::identity::Bundle;
use keelson_process::identity::verifier::{self, Presented};
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::host::Host;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the host's files. Blocks.
pub fn client_config(host: &Host) -> Result<ClientConfig, String> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut configured = Vec::new();
    for file in &host.ca {
        configured.extend(certificates(file)?);
    }
    let mut identities = Vec::new();
    for client in &host.client {
        let unreadable = |error: &dyn std::fmt::Display| {
            format!("cannot use the key {}: {error}", client.key.display())
        };
        let key = text::read_bytes(&client.key).map_err(|error| unreadable(&error))?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| unreadable(&error))?;
        let identity = CertifiedKey::from_der(certificates(&client.certificate)?, key, &provider);
        identities.push(Arc::new(identity.map_err(|error| unreadable(&error))?));
    }
    let verifier = match host.skip_verify {
        true => verifier::any_certificate(),
        false => verifier::checking(move |presented| verify(presented, &configured)),
    };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous();
    Ok(builder
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(Identities(identities))))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = text::read_bytes(file).map_err(rustls::pki_types::pem::Error::Io);
    match pem.and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>()) {
        Ok(all) if all.is_empty() => Err(format!("{} holds no certificate in PEM", file.display())),
        all => {
            all.map_err(|error| format!("cannot read the certificate {}: {error}", file.display()))
        }
    }
}

#[derive(Debug)]
struct Identities(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for Identities {
    /// The first whose issuer the server names, or else the first.
    fn resolve(&self, issuers: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let names = |certificate: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(certificate)
                .is_ok_and(|(_, parsed)| issuers.contains(&parsed.issuer().as_raw()))
        };
        self.0
            .iter()
            .find(|identity| identity.cert.iter().any(names))
            .or(self.0.first())
            .cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// `configured` are trusted beside the system's CAs.
fn verify(
    presented: &Presented<'_>,
    configured: &[CertificateDer<'static>],
) -> Result<(), rustls::Error> {
    // Read only now: plain HTTP needs none, and they take no memory between pulls.
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    trusted.extend(configured.iter().cloned());
    if trusted.is_empty() {
        let advice = "this machine has no CA certificates: install the package ca-certificates";
        return Err(rustls::Error::General(advice.to_owned()));
    }
    Bundle::new(trusted).verify_server(presented)
}

/// Such a server responds to plain HTTP with an alert or with 400. Without a port, it is one that
/// listens on 443.
pub async fn is_spoken_at(address: &str) -> bool {
    let probe = async {
        if address
            .rsplit_once(':')
            .is_none_or(|(_, port)| port.parse::<u16>().is_err())
        {
            return dial(&format!("{address}:443"), PROBE_TIMEOUT)
                .await
                .map(|_| true);
        }
        let response =
            keelson_process::send_get(dial(address, PROBE_TIMEOUT).await?, address, "/v2/").await;
        // A TLS server may also just break the connection off.
        Ok(response
            .ok()
            .is_none_or(|response| response.status() == 400))
    };
    matches!(
        tokio::time::timeout(PROBE_TIMEOUT, probe).await,
        Ok(Ok(true))
    )
}
