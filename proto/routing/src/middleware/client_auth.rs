//! Client certificates: what an Ingress asks of them, and the CA that checks them.

use std::collections::HashSet;
use std::sync::Arc;

use http::HeaderValue;
use keelson_client::ObjectKey;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate, X509Version};

use crate::annotation_reader::Reader;
use crate::budget::{Budget, Expression, Regexes};

const MOST_AUTHORITIES: usize = 256;
const DEEPEST: u32 = 10;

#[derive(Debug)]
pub struct ClientAuth {
    /// With the keys `ca.crt`, and perhaps `ca.crl`.
    pub secret: ObjectKey,
    pub verification: Verification,
    /// Intermediate certificates that a client may bring.
    pub depth: usize,
    /// Where a client is sent in place of 400.
    pub error_page: Option<HeaderValue>,
    pub passes_certificate: bool,
    subject: Option<Expression>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    Required,
    /// A client may have no certificate, but no bad one.
    Optional,
    /// The backend is told the outcome, and decides.
    LeftToBackend,
}

impl ClientAuth {
    pub(super) fn read(reader: &mut Reader<'_>, namespace: &str) -> Option<ClientAuth> {
        let secret = reader.secret("auth-tls-secret", namespace)?;
        let verification = match reader.one_of("auth-tls-verify-client", &["on", "off", "optional", "optional_no_ca"]) {
            Some("off") => None,
            Some("optional") => Some(Verification::Optional),
            Some("optional_no_ca") => Some(Verification::LeftToBackend),
            _ => Some(Verification::Required),
        };
        Some(ClientAuth {
            secret,
            depth: reader.number("auth-tls-verify-depth").unwrap_or(1).clamp(1, DEEPEST) as usize,
            error_page: reader.take("auth-tls-error-page", "an http or https URL without variables", |url| {
                HeaderValue::try_from(url).ok().filter(|_| url.starts_with("http") && !url.contains('$'))
            }),
            passes_certificate: reader.flag("auth-tls-pass-certificate-to-upstream") == Some(true),
            subject: reader.take("auth-tls-match-cn", "a regular expression", |it| Regexes::default().compile(it).ok()),
            verification: verification?,
        })
    }

    /// `subject` is written as RFC 2253 has it. This can take a fraction of a second.
    pub fn admits(&self, subject: &str) -> bool {
        self.subject.as_ref().is_none_or(|it| it.is_match(subject.as_bytes(), &mut Budget::ample()) == Some(true))
    }
}

/// A certificate's issuer and serial number.
type Serial = (Arc<[u8]>, Vec<u8>);

/// The CAs of one Secret, and the certificates that they have revoked.
pub struct Authority {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// Whoever can write the list can write the CAs too, so its signature would add nothing.
    revoked: HashSet<Serial>,
}

impl Authority {
    /// The CAs are PEM, and the lists PEM or DER. The error says what is wrong with them.
    pub fn load(authorities: &[u8], revocations: Option<&[u8]>) -> Result<Authority, &'static str> {
        let certificates: Vec<_> =
            CertificateDer::pem_slice_iter(authorities).collect::<Result<_, _>>().unwrap_or_default();
        if certificates.len() > MOST_AUTHORITIES {
            return Err("ca.crt has more than 256 certificates");
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider).build();
        let verifier = verifier.map_err(|_| "ca.crt has no certificate in PEM")?;
        let revoked = revocations.map_or(Some(HashSet::new()), revoked).ok_or("ca.crl is no revocation list")?;
        Ok(Authority { certificates, roots, verifier, revoked })
    }

    pub fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    /// Whether this is one of its own certificates.
    pub fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|own| own == certificate)
    }

    /// By which a client chooses its certificate.
    pub fn names(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    /// The client's own certificate comes first. The error is OpenSSL's, which backends of nginx know.
    pub fn verify(&self, chain: &[CertificateDer<'_>], depth: usize) -> Result<(), &'static str> {
        const UNTRUSTED: &str = "unable to verify the first certificate";
        const EXPIRED: &str = "certificate has expired";
        let chain = &chain[..chain.len().min(1 + depth)];
        let parsed = chain.iter().map(|it| X509Certificate::from_der(it).ok().map(|(_, parsed)| parsed));
        let parsed: Vec<_> = parsed.collect::<Option<_>>().filter(|_| !chain.is_empty()).ok_or(UNTRUSTED)?;
        let is_revoked =
            |it: &X509Certificate<'_>| self.revoked.contains(&(it.issuer().as_raw().into(), it.serial.to_bytes_be()));
        let own = self.certificates.iter().filter_map(|it| X509Certificate::from_der(it).ok().map(|(_, it)| it));
        let mut issuers =
            own.filter(|it| parsed.iter().any(|issued| issued.issuer().as_raw() == it.subject().as_raw()));
        if parsed.iter().any(is_revoked) || issuers.clone().any(|it| is_revoked(&it)) {
            return Err("certificate revoked");
        }
        // rustls knows no dates of the CAs that it trusts.
        if issuers.clone().next().is_some() && !issuers.clone().any(|it| it.validity().is_valid()) {
            return Err(EXPIRED);
        }
        // It takes no certificate of version 1, which `openssl x509 -req` makes, and none that is a CA itself.
        if parsed[0].version() == X509Version::V1 || self.certificates.contains(&chain[0]) {
            let is_issued = issuers.any(|it| parsed[0].verify_signature(Some(it.public_key())).is_ok());
            return if !is_issued {
                Err(UNTRUSTED)
            } else {
                parsed[0].validity().is_valid().then_some(()).ok_or(EXPIRED)
            };
        }
        match self.verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => Err(EXPIRED),
            Err(_) => Err(UNTRUSTED),
        }
    }
}

fn revoked(lists: &[u8]) -> Option<HashSet<Serial>> {
    let mut all: Vec<_> = CertificateRevocationListDer::pem_slice_iter(lists).collect::<Result<_, _>>().ok()?;
    if all.is_empty() {
        all.push(lists.to_vec().into());
    }
    let mut revoked = HashSet::new();
    for list in &all {
        let (_, list) = CertificateRevocationList::from_der(list).ok()?;
        let issuer: Arc<[u8]> = list.issuer().as_raw().into();
        revoked.extend(list.iter_revoked_certificates().map(|it| (issuer.clone(), it.serial().to_bytes_be())));
    }
    Some(revoked)
}
