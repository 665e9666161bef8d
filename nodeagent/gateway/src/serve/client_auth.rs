//! Client certificates.
//!
//! The handshake only proves that the client has the key of what it presents. Each request is then checked against the CA of its
//! own rule. So no choice of a server name gets around a CA, a changed CA holds for open connections too, and a client gets a
//! response that says what is wrong.

use std::fmt::Write as _;
use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use keelson_routing::middleware::{Authority, ClientAuth, Verification};
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use super::body::Content;
use super::headers;
use super::peer::Peer;
use super::replies::{Failure, MISCONFIGURED, MISDIRECTED, redirect};

/// The CAs' names are hints, and a handshake has no room for many.
const HINT_BYTES: usize = 16 << 10;
static HEADERS: [HeaderName; 4] = [
    HeaderName::from_static("ssl-client-verify"),
    HeaderName::from_static("ssl-client-subject-dn"),
    HeaderName::from_static("ssl-client-issuer-dn"),
    HeaderName::from_static("ssl-client-cert"),
];
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);

/// What a client has presented when it was asked, which may be nothing.
pub struct Presented {
    chain: Arc<[CertificateDer<'static>]>,
    checked: Mutex<Option<Arc<Checked>>>,
}

struct Checked {
    by: (Arc<ClientAuth>, Arc<Authority>),
    is_trusted: bool,
    is_admitted: bool,
    /// The values of [`HEADERS`], as far as there are any.
    values: Vec<HeaderValue>,
}

impl Presented {
    pub fn new(chain: Option<&[CertificateDer<'static>]>) -> Presented {
        Presented { chain: chain.unwrap_or_default().into(), checked: Mutex::default() }
    }
}

/// None if the request may pass. It then tells the backend who the client is.
pub async fn check(
    auth: &Arc<ClientAuth>,
    peer: &Peer,
    request: &mut HeaderMap,
) -> Result<Option<Response<Content>>, Failure> {
    let authority = peer.server.secrets.load().authorities.get(&auth.secret).cloned().ok_or(MISCONFIGURED)?;
    let unencrypted = Presented::new(None);
    let presented = match &peer.greeting {
        // It has named another host, or has connected before this one asked for certificates.
        Some(greeting) => greeting.presented.as_ref().ok_or(MISDIRECTED)?,
        None => &unencrypted,
    };
    let is_current = |it: &Arc<Checked>| Arc::ptr_eq(&it.by.0, auth) && Arc::ptr_eq(&it.by.1, &authority);
    let known = presented.checked.lock().clone().filter(is_current);
    let (chain, own) = (presented.chain.clone(), auth.clone());
    let checked = match known {
        Some(checked) => checked,
        None if chain.is_empty() => Arc::new(examine(&chain, own, authority)),
        None => {
            let busy = Failure(StatusCode::SERVICE_UNAVAILABLE, "too many certificates wait to be checked");
            let work = move || Arc::new(examine(&chain, own, authority));
            let checked = peer.server.signing.run(&auth.secret.namespace, work).await.ok_or(busy)?;
            presented.checked.lock().insert(checked).clone()
        }
    };
    let why = match (auth.verification, presented.chain.is_empty()) {
        (Verification::Required, true) => Some("this host requires a client certificate"),
        (Verification::Required | Verification::Optional, false) if !checked.is_trusted => {
            Some("the client certificate has expired, is revoked, or is not of this host's CA")
        }
        _ => None,
    };
    match (why, &auth.error_page) {
        (Some(_), Some(page)) => return redirect(StatusCode::FOUND, page.clone()).map(Some),
        (Some(why), None) => return Err(Failure(StatusCode::BAD_REQUEST, why)),
        _ if !checked.is_admitted => {
            return Err(Failure(StatusCode::FORBIDDEN, "this client certificate is not allowed"));
        }
        _ => {}
    }
    headers::remove_alike(request, HEADERS.iter());
    request.extend(HEADERS.iter().cloned().zip(checked.values.iter().cloned()));
    Ok(None)
}

fn examine(chain: &[CertificateDer<'_>], auth: Arc<ClientAuth>, authority: Arc<Authority>) -> Checked {
    let (mut values, mut is_trusted) = (vec!["NONE".to_owned()], false);
    if let Some((der, (_, own))) = chain.first().and_then(|der| Some((der, X509Certificate::from_der(der).ok()?))) {
        let outcome = authority.verify(chain, auth.depth);
        is_trusted = outcome.is_ok();
        values = vec![outcome.map_or_else(|why| format!("FAILED:{why}"), |()| "SUCCESS".to_owned())];
        values.extend([own.subject(), own.issuer()].map(rfc_2253));
        values.extend(auth.passes_certificate.then(|| escaped_pem(der)));
    }
    let is_admitted = auth.admits(values.get(1).map_or("", String::as_str));
    let values = values.into_iter().map_while(|value| value.try_into().ok()).collect();
    Checked { by: (auth, authority), is_trusted, is_admitted, values }
}

/// As OpenSSL prints it. The escapes keep a name's text from passing for another attribute.
fn rfc_2253(name: &X509Name<'_>) -> String {
    let mut parts = Vec::from_iter(name.iter().map(|part| {
        let attributes = part.iter().map(|attribute| {
            let kind = attribute.attr_type();
            let mut text = oid2abbrev(kind, oid_registry()).map_or_else(|_| kind.to_id_string(), str::to_owned);
            text = if text == "Email" { "emailAddress=".to_owned() } else { text + "=" };
            let value = attribute.as_slice();
            for (index, &byte) in value.iter().enumerate() {
                let is_at_edge = (index == 0 && b"# ".contains(&byte)) || (index + 1 == value.len() && byte == b' ');
                match byte {
                    ..b' ' | 0x7f.. => _ = write!(text, "\\{byte:02X}"),
                    _ if is_at_edge || b",+\"\\<>;".contains(&byte) => text.extend(['\\', byte.into()]),
                    _ => text.push(byte.into()),
                }
            }
            text
        });
        attributes.collect::<Vec<_>>().join("+")
    }));
    parts.reverse();
    parts.join(",")
}

/// As nginx's `$ssl_client_escaped_cert`.
fn escaped_pem(der: &[u8]) -> String {
    let lines = der.chunks(48).map(|line| base64::engine::general_purpose::STANDARD.encode(line) + "%0A");
    let body = lines.collect::<String>().replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    format!("-----BEGIN%20CERTIFICATE-----%0A{body}-----END%20CERTIFICATE-----%0A")
}

/// Asks for a certificate, and takes any whose key has signed the handshake.
#[derive(Debug)]
pub struct Asking(Vec<DistinguishedName>);

impl Asking {
    pub fn new(authority: &Authority) -> Asking {
        let fits = authority.names().iter().map(|name| name.as_ref().len()).sum::<usize>() <= HINT_BYTES;
        Asking(if fits { authority.names().to_vec() } else { Vec::new() })
    }
}

/// rustls would parse the certificate itself, which it cannot for version 1.
fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    X509Certificate::from_der(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding.into())
}

impl ClientCertVerifier for Asking {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.0
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = parse(certificate)?;
        let key = &parsed.public_key().subject_public_key.data;
        let mut algorithms =
            ALGORITHMS.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, all)| *all);
        let is_valid = algorithms.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok());
        is_valid.then(HandshakeSignatureValid::assertion).ok_or_else(|| CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(certificate)?.public_key().raw.to_vec().into();
        rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
