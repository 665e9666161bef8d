//! What a client certificate says, once the TLS layer has verified it.

use std::sync::Arc;

use apiserver_registry::user::User;
use keelson_process::identity::{Identity, revocation};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{CREDENTIAL_ID, authenticated};

/// The attribute of a subject that holds the user's uid.
const UID_OID: &str = "1.3.6.1.4.1.57683.2";

/// The user of a verified client certificate, and the data by which its revocation and expiry are
/// checked.
#[derive(Debug)]
pub struct ClientCertificate {
    pub user: Arc<User>,
    /// The SHA-256 of the public key, in hex. A hash of the whole certificate would not do for
    /// revocation, because the holder of an ECDSA signature can compute a second valid one.
    pub key_sha256: String,
    /// When the certificate was issued, in milliseconds since the epoch. For another signer's
    /// certificate, this is `notBefore`.
    pub issued_at: i64,
    pub expires_at: i64,
}

impl ClientCertificate {
    /// Parses a certificate in DER. Returns `None` if it is malformed, names no user, or has an
    /// empty or repeated UID.
    pub fn parse(der: &[u8]) -> Option<ClientCertificate> {
        let identity = Identity::of_certificate(der)?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let attributes = certificate.subject().iter_attributes();
        let mut uids =
            attributes.filter(|attribute| attribute.attr_type().to_id_string() == UID_OID);
        let uid = match (uids.next(), uids.next()) {
            (None, _) => "",
            (Some(uid), None) => uid.as_str().ok().filter(|uid| !uid.is_empty())?,
            (Some(_), Some(_)) => return None,
        };
        let id = format!("X509SHA256={}", hex::encode(Sha256::digest(der)));
        let extra = [(CREDENTIAL_ID.to_owned(), vec![id])].into();
        let user = User {
            name: identity.common_name,
            uid: uid.to_owned(),
            groups: identity.organizations,
            extra,
        };
        let validity = certificate.validity();
        Some(ClientCertificate {
            user: authenticated(user),
            key_sha256: hex::encode(Sha256::digest(certificate.public_key().raw)),
            issued_at: revocation::issued_at(certificate.raw_serial())
                .unwrap_or(validity.not_before.timestamp() * 1000),
            expires_at: validity.not_after.timestamp() * 1000,
        })
    }
}
