//! Checks of single certificates, for those that webpki does not check.

use std::ops::RangeInclusive;

use rustls::CertificateError;
use rustls_pki_types::UnixTime;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use crate::verifier;

/// The end of a TLS connection that a certificate identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

impl Purpose {
    /// Whether the certificate's extended key usage allows this purpose.
    pub(crate) fn fits(self, certificate: &X509Certificate<'_>) -> bool {
        let Ok(usage) = certificate.extended_key_usage() else {
            return false;
        };
        usage.map(|it| it.value).is_none_or(|it| {
            it.any
                || if self == Purpose::Server {
                    it.server_auth
                } else {
                    it.client_auth
                }
        })
    }
}

pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    X509Certificate::from_der(der)
        .map(|(_, parsed)| parsed)
        .map_err(|_| CertificateError::BadEncoding)
}

/// The bounds are in seconds since the epoch.
pub(crate) fn validity(certificate: &X509Certificate<'_>) -> RangeInclusive<u64> {
    let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    seconds(certificate.validity().not_before)..=seconds(certificate.validity().not_after)
}

pub fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    match validity(certificate) {
        period if now.as_secs() < *period.start() => Err(CertificateError::NotValidYet),
        period if now.as_secs() > *period.end() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

/// Only the algorithms of rustls count, so none that is broken. This does not say that the issuer
/// may sign.
pub fn has_signed(issuer: &X509Certificate<'_>, issued: &X509Certificate<'_>) -> bool {
    let (key, signed) = (
        &issuer.public_key().subject_public_key.data,
        issued.tbs_certificate.as_ref(),
    );
    let mut algorithms = verifier::algorithms().all.iter();
    issuer.subject() == issued.issuer()
        && algorithms.any(|it| {
            it.verify_signature(key, signed, &issued.signature_value.data)
                .is_ok()
        })
}
