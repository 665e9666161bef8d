//! Reads the PKCS #10 request of a PodCertificateRequest, and the chain that a signer has issued
//! for it.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_ASN1, UnparsedPublicKey};
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

/// The first certificate of a chain. Its times are in seconds since the epoch.
pub struct Leaf {
    pub public_key: Vec<u8>,
    pub not_before: i64,
    pub not_after: i64,
}

/// Checks the type of the request's key and its signature, and returns the key.
pub fn requested_key(der: &[u8]) -> Result<Vec<u8>, &'static str> {
    let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
        return Err("must be a valid PKCS#10 CSR");
    };
    let info = &request.certification_request_info;
    let (algorithm, key) = (
        &info.subject_pki.algorithm,
        &info.subject_pki.subject_public_key.data,
    );
    let curve = algorithm
        .parameters
        .as_ref()
        .and_then(|parameters| parameters.as_oid().ok());
    match info.subject_pki.parsed() {
        Ok(PublicKey::RSA(rsa)) if [3072, 4096].contains(&rsa.key_size()) => {}
        Ok(PublicKey::RSA(_)) => return Err("RSA keys must have modulus size 3072 or 4096"),
        Ok(PublicKey::EC(_))
            if [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521]
                .map(Some)
                .contains(&curve) => {}
        Ok(PublicKey::EC(_)) => {
            return Err("elliptic public keys must use curve P256, P384, or P521");
        }
        _ if algorithm.algorithm == OID_SIG_ED25519 => {}
        _ => return Err("unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
    }
    // x509-parser verifies no signatures of P-521.
    let is_signed = match curve == Some(OID_NIST_EC_P521) {
        true => UnparsedPublicKey::new(&ECDSA_P521_SHA512_ASN1, key)
            .verify(info.raw, &request.signature_value.data)
            .is_ok(),
        false => request.verify_signature().is_ok(),
    };
    if is_signed {
        Ok(key.to_vec())
    } else {
        Err("invalid signature")
    }
}

/// Checks that a chain consists of certificates, and returns the first.
pub fn leaf(chain: &str) -> Result<Leaf, &'static str> {
    let blocks = pem::parse_many(chain)
        .ok()
        .filter(|blocks| blocks.iter().all(|block| block.tag() == "CERTIFICATE"));
    let blocks =
        blocks.ok_or("issued certificate chain must consist entirely of CERTIFICATE PEM blocks")?;
    let mut certificates = blocks
        .iter()
        .map(|block| X509Certificate::from_der(block.contents()));
    let leaf = certificates
        .next()
        .ok_or("issued certificate chain must contain at least one certificate")?;
    let Ok(([], leaf)) = leaf else {
        return Err("leaf certificate does not parse as valid X.509");
    };
    if certificates.any(|parsed| parsed.is_err()) {
        return Err("intermediate certificate does not parse as valid X.509");
    }
    for name in leaf
        .subject_alternative_name()
        .into_iter()
        .flatten()
        .flat_map(|names| &names.value.general_names)
    {
        match name {
            GeneralName::DNSName(name) if name.split('.').any(str::is_empty) => {
                return Err(
                    "leaf certificate's DNSName should not be empty, contain '..', or start or end with '.'",
                );
            }
            GeneralName::RFC822Name(address) if !address.trim_matches('@').contains('@') => {
                return Err("leaf certificate should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }
    Ok(Leaf {
        public_key: leaf.public_key().subject_public_key.data.to_vec(),
        not_before: leaf.validity().not_before.timestamp(),
        not_after: leaf.validity().not_after.timestamp(),
    })
}
