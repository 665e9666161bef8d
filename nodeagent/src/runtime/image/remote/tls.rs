//! Whom a pull trusts, and which certificate it shows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keelson_formats::text;
use keelson_process::dial;
use keelson_process::identity::verifier::{self, Presented};
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, RootCertStore, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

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
        let unreadable =
            |error: &dyn std::fmt::Display| format!("cannot use the key {}: {error}", client.key.display());
        let key = text::read_bytes(&client.key).map_err(|error| unreadable(&error))?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| unreadable(&error))?;
        let identity = CertifiedKey::from_der(certificates(&client.certificate)?, key, &provider);
        identities.push(Arc::new(identity.map_err(|error| unreadable(&error))?));
    }
    let verifier = match host.skip_verify {
        true => verifier::any_certificate(),
        false => verifier::checking(move |presented| verify(presented, &configured)),
    };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous();
    Ok(builder.with_custom_certificate_verifier(verifier).with_client_cert_resolver(Arc::new(Identities(identities))))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = text::read_bytes(file).map_err(rustls::pki_types::pem::Error::Io);
    match pem.and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>()) {
        Ok(all) if all.is_empty() => Err(format!("{} holds no certificate in PEM", file.display())),
        all => all.map_err(|error| format!("cannot read the certificate {}: {error}", file.display())),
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
        self.0.iter().find(|identity| identity.cert.iter().any(names)).or(self.0.first()).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// `configured` are trusted beside the system's CAs.
fn verify(presented: &Presented<'_>, configured: &[CertificateDer<'static>]) -> Result<(), rustls::Error> {
    let &Presented { leaf, intermediates, name, now } = presented;
    // Read only now: plain HTTP needs none, and they take no memory between pulls.
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    trusted.extend(configured.iter().cloned());
    if trusted.is_empty() {
        let advice = "this machine has no CA certificates: install the package ca-certificates";
        return Err(rustls::Error::General(advice.to_owned()));
    }
    let parsed = ParsedCertificate::try_from(leaf)?;
    if trusted.contains(leaf) {
        // `openssl req -x509` marks its certificate as a CA. Go takes that as a server's own, and webpki does not.
        check_validity(leaf, now)?;
    } else {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.into_iter().filter(|ca| may_sign(ca, now)));
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, verifier::algorithms().all)?;
    }
    verify_server_name(&parsed, name)
}

/// webpki takes any certificate for a trust anchor, and does not read its dates. One of version 1 cannot say that it is a CA, and
/// counts as one, as in containerd.
fn may_sign(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.is_ok_and(|(_, it)| it.is_ca() || it.version() == x509_parser::x509::X509Version::V1)
        && check_validity(certificate, now).is_ok()
}

fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now < parsed.validity().not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > parsed.validity().not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

/// Such a server responds to plain HTTP with an alert or with 400. Without a port, it is one that listens on 443.
pub async fn is_spoken_at(address: &str) -> bool {
    let probe = async {
        if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
            return dial(&format!("{address}:443"), PROBE_TIMEOUT).await.map(|_| true);
        }
        let mut stream = dial(address, PROBE_TIMEOUT).await?;
        stream
            .write_all(format!("GET /v2/ HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())
            .await?;
        let mut response = Vec::new();
        // A TLS server may also just break the connection off.
        let _ = stream.take("HTTP/1.1 400".len() as u64).read_to_end(&mut response).await;
        Ok(!response.starts_with(b"HTTP/") || response.ends_with(b" 400"))
    };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn only_a_ca_that_is_valid_signs_for_a_registry() -> Result<(), rcgen::Error> {
        let ca = IsCa::Ca(BasicConstraints::Unconstrained);
        for (is_ca, ends, is_accepted) in [(ca, 4000, true), (ca, 2001, false), (IsCa::ExplicitNoCa, 4000, false)] {
            let (mut signer, key) = (CertificateParams::new(["other.test".to_owned()])?, KeyPair::generate()?);
            (signer.is_ca, signer.not_after) = (is_ca, date_time_ymd(ends, 1, 1));
            let configured = vec![signer.self_signed(&key)?.der().clone()];
            let leaf = CertificateParams::new(["registry.test".to_owned()])?;
            let leaf = leaf.signed_by(&KeyPair::generate()?, &Issuer::new(signer, key))?;
            let name = "registry.test".try_into().expect("a name");
            let presented = Presented { leaf: leaf.der(), intermediates: &[], name: &name, now: UnixTime::now() };
            assert_eq!(verify(&presented, &configured).is_ok(), is_accepted);
        }
        Ok(())
    }
}
