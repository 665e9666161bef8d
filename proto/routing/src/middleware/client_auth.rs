//! What an Ingress asks of the certificates of its clients.

use http::HeaderValue;
use keelson_client::ObjectKey;

use crate::annotation_reader::Reader;
use crate::budget::{Budget, Expression, Regexes};

const MAX_VERIFY_DEPTH: usize = 10;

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
    /// A client may also have a certificate of an unknown CA. The backend is told the outcome, and
    /// decides.
    LeftToBackend,
}

impl ClientAuth {
    pub(super) fn read(reader: &mut Reader<'_>, namespace: &str) -> Option<ClientAuth> {
        let secret = reader.secret("auth-tls-secret", namespace)?;
        let verification = match reader.one_of(
            "auth-tls-verify-client",
            &["on", "off", "optional", "optional_no_ca"],
        ) {
            Some("off") => None,
            Some("optional") => Some(Verification::Optional),
            Some("optional_no_ca") => Some(Verification::LeftToBackend),
            _ => Some(Verification::Required),
        };
        Some(ClientAuth {
            secret,
            depth: (reader.number("auth-tls-verify-depth").unwrap_or(1) as usize)
                .clamp(1, MAX_VERIFY_DEPTH),
            error_page: reader.take(
                "auth-tls-error-page",
                "an http or https URL without variables",
                |url| {
                    HeaderValue::try_from(url)
                        .ok()
                        .filter(|_| url.starts_with("http") && !url.contains('$'))
                },
            ),
            passes_certificate: reader.flag("auth-tls-pass-certificate-to-upstream") == Some(true),
            // nginx matches the subject also when it asks for no certificate, and then admits
            // nobody.
            subject: reader.take(
                "auth-tls-match-cn",
                "a regular expression, and an auth-tls-verify-client other than off",
                |it| verification.and(Regexes::default().compile(it).ok()),
            ),
            verification: verification?,
        })
    }

    /// Whether it admits no client that the other keeps out.
    pub(crate) fn is_as_strict_as(&self, other: &ClientAuth) -> bool {
        let [own_subject, its_subject] =
            [self, other].map(|it| it.subject.as_ref().map(|it| it.regex.as_str()));
        self.verification == Verification::Required
            && self.secret == other.secret
            && self.depth <= other.depth
            && (its_subject.is_none() || its_subject == own_subject)
    }

    /// `subject` is written as RFC 2253 has it. This can take a fraction of a second.
    pub fn admits(&self, subject: &str) -> bool {
        self.subject
            .as_ref()
            .is_none_or(|it| it.is_match(subject.as_bytes(), &mut Budget::ample()) == Some(true))
    }
}
