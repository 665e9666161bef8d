//! Which servers of S3 are trusted: those that curl would trust with the same CAs.
//!
//! That is more than webpki takes. What people make with two lines of `openssl` calls itself a CA,
//! or is of version 1, or has its name as the common name only. Such a certificate counts if it is
//! trusted itself, or is signed directly by a CA that is.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use keelson_terminal::{Error, Result};
use keelson_tls::Bundle;
use keelson_tls::x509::{Purpose, check_validity, parse};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use x509_parser::prelude::{GeneralName, X509Certificate, X509Version};

type Checked<Value> = Result<Value, rustls::Error>;

/// Trusts the machine's CAs, which `SSL_CERT_FILE` and `SSL_CERT_DIR` replace, and those in the
/// files. A copy stands in for a file that this machine lacks.
pub fn client_config(
    ca_files: &[PathBuf],
    copies: &BTreeMap<PathBuf, String>,
) -> Result<ClientConfig> {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    for file in ca_files {
        let pem = match copies.get(file).filter(|_| !file.exists()) {
            Some(copy) => copy.clone().into_bytes(),
            None => keelson_formats::text::read_bytes(file)
                .map_err(|error| Error::file("read", file, error))?,
        };
        let named: Vec<_> = CertificateDer::pem_slice_iter(&pem).flatten().collect();
        if named.is_empty() {
            return Err(Error::new(format!(
                "{} holds no certificate in PEM",
                file.display()
            )));
        }
        trusted.extend(named);
    }
    if trusted.is_empty() {
        return Err(Error::new("this machine has no CA certificates")
            .hint("install the package ca-certificates, or give --s3-ca-file"));
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    // What `openssl x509 -req -signkey` makes for a storage server is of version 1, and is not
    // meant to sign.
    let authorities = Bundle::new(
        trusted
            .iter()
            .filter(|it| parse(it).is_ok_and(|it| it.is_ca()))
            .cloned(),
    );
    let verifier = Verifier {
        trusted,
        authorities,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder
        .map_err(|error| Error::tried("set TLS up", error))?
        .dangerous();
    Ok(builder
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    authorities: Bundle,
    algorithms: WebPkiSupportedAlgorithms,
}

/// As RFC 2818 has it: only if it has no other name for a host.
fn has_common_name(certificate: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let Ok(others) = certificate.subject_alternative_name() else {
        return false;
    };
    let mut others = others.iter().flat_map(|names| &names.value.general_names);
    let common = certificate
        .subject()
        .iter_common_name()
        .last()
        .and_then(|name| name.as_str().ok());
    let is_it = |common: &str| match name {
        ServerName::IpAddress(address) => common.parse() == Ok(IpAddr::from(*address)),
        _ => match (common.strip_prefix("*."), name.to_str().split_once('.')) {
            (Some(domain), Some((_, own))) => {
                domain.contains('.') && domain.eq_ignore_ascii_case(own)
            }
            _ => common.eq_ignore_ascii_case(&name.to_str()),
        },
    };
    !others.any(|name| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
        && common.is_some_and(is_it)
}

impl Verifier {
    /// For a certificate of version 1, which the functions of rustls do not read.
    fn verify_by_key(
        &self,
        message: &[u8],
        leaf: &X509Certificate<'_>,
        signed: &DigitallySignedStruct,
    ) -> Checked<HandshakeSignatureValid> {
        let key = &leaf.public_key().subject_public_key.data;
        let of_scheme = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        match of_scheme.flat_map(|(_, all)| *all).any(|it| {
            it.verify_signature(key, message, signed.signature())
                .is_ok()
        }) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Checked<ServerCertVerified> {
        let (leaf, is_trusted) = (parse(certificate)?, self.trusted.contains(certificate));
        check_validity(&leaf, now)?;
        let is_signed_directly = || self.authorities.has_issued(Purpose::Server, &leaf, now);
        let by_extension = if leaf.version() == X509Version::V1 {
            if !is_trusted && !is_signed_directly() {
                return Err(CertificateError::UnknownIssuer.into());
            }
            Err(CertificateError::NotValidForName.into())
        } else {
            if !is_trusted {
                self.authorities
                    .verify(Purpose::Server, certificate, intermediates, now)?;
            }
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
        };
        match by_extension {
            Err(error)
                if !(has_common_name(&leaf, name) && (is_trusted || is_signed_directly())) =>
            {
                Err(error)
            }
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Checked<HandshakeSignatureValid> {
        match parse(certificate)? {
            leaf if leaf.version() == X509Version::V1 => self.verify_by_key(message, &leaf, signed),
            _ => verify_tls12_signature(message, certificate, signed, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Checked<HandshakeSignatureValid> {
        match parse(certificate)? {
            leaf if leaf.version() == X509Version::V1 => self.verify_by_key(message, &leaf, signed),
            _ => verify_tls13_signature(message, certificate, signed, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::version::{TLS12, TLS13};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// As manuals of storage servers have them made.
    const MAKE: &str = r#"
        for key in key ca.key other.key; do openssl ecparam -name prime256v1 -genkey -out $key; done
        openssl req -x509 -key ca.key -subj /CN=ca -out ca
        openssl req -x509 -key other.key -subj /CN=ca -out other-ca
        openssl req -x509 -key key -subj /CN=s3.test -addext subjectAltName=IP:127.0.0.1 -out self-signed
        openssl req -x509 -key key -subj /CN=s3.test -out common-name
        openssl req -new -key key -subj /CN=s3.test -out request
        echo subjectAltName=DNS:s3.test >extensions
        sign() { openssl x509 -req -in request -set_serial 1 "$@"; }
        sign -signkey key -out version-1
        sign -CA ca -CAkey ca.key -out version-1-of-ca
        sign -CA ca -CAkey ca.key -extfile extensions -out of-ca
        sign -CA of-ca -CAkey key -out of-no-ca
        sign -CA of-ca -CAkey key -extfile extensions -out named-by-no-ca
        sign -CA version-1 -CAkey key -extfile extensions -out named-by-version-1
        faked() { openssl x509 -in "$1" -outform DER | LC_ALL=C sed 's/\x17\r[0-9][0-9]/\x17\r01/g' | openssl x509 -inform DER; }
        faked self-signed >expired
        faked ca >expired-ca
    "#;

    #[tokio::test]
    async fn what_curl_takes_is_taken_under_its_name_and_with_its_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let made = std::process::Command::new("sh")
            .args(["-ec", MAKE])
            .current_dir(&directory)
            .output()
            .expect("a shell");
        assert!(
            made.status.success(),
            "{}",
            String::from_utf8_lossy(&made.stderr)
        );
        let file = |name: &str| directory.path().join(name);
        for (shown, key, trusted, name, expected) in [
            ("self-signed", "key", "self-signed", "127.0.0.1", ""),
            (
                "self-signed",
                "key",
                "self-signed",
                "s3.test",
                "not valid for name",
            ),
            (
                "self-signed",
                "key",
                "common-name",
                "127.0.0.1",
                "invalid peer certificate",
            ),
            (
                "self-signed",
                "other.key",
                "self-signed",
                "127.0.0.1",
                "BadSignature",
            ),
            ("expired", "key", "expired", "127.0.0.1", "Expired"),
            ("common-name", "key", "common-name", "S3.test", ""),
            (
                "common-name",
                "key",
                "common-name",
                "other.test",
                "not valid for name",
            ),
            ("version-1", "key", "version-1", "s3.test", ""),
            ("version-1", "key", "version-1", "other.test", "name"),
            (
                "version-1",
                "other.key",
                "version-1",
                "s3.test",
                "BadSignature",
            ),
            ("version-1", "key", "ca", "s3.test", "UnknownIssuer"),
            ("version-1-of-ca", "key", "ca", "s3.test", ""),
            (
                "version-1-of-ca",
                "key",
                "other-ca",
                "s3.test",
                "invalid peer certificate",
            ),
            ("of-ca", "key", "ca", "s3.test", ""),
            ("of-ca", "key", "ca", "other.test", "not valid for name"),
            ("of-ca", "key", "of-ca", "s3.test", ""),
            (
                "of-no-ca",
                "key",
                "of-ca",
                "s3.test",
                "invalid peer certificate",
            ),
            ("named-by-no-ca", "key", "of-ca", "s3.test", "UnknownIssuer"),
            (
                "named-by-version-1",
                "key",
                "version-1",
                "s3.test",
                "UnknownIssuer",
            ),
            ("of-ca", "key", "expired-ca", "s3.test", "UnknownIssuer"),
            (
                "version-1-of-ca",
                "key",
                "expired-ca",
                "s3.test",
                "UnknownIssuer",
            ),
        ] {
            for version in [&TLS12, &TLS13] {
                let provider = Arc::new(aws_lc_rs::default_provider());
                let signer = provider
                    .key_provider
                    .load_private_key(PrivateKeyDer::from_pem_file(file(key)).expect("a key"));
                let own = CertifiedKey::new(
                    vec![CertificateDer::from_pem_file(file(shown)).expect("PEM")],
                    signer.expect("usable"),
                );
                let server = rustls::ServerConfig::builder_with_provider(provider)
                    .with_protocol_versions(&[version]);
                let server = server
                    .expect("known")
                    .with_no_client_auth()
                    .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
                let client = TlsConnector::from(Arc::new(
                    client_config(&[file(trusted)], &BTreeMap::new()).expect("a client"),
                ));
                let (near, far) = tokio::io::duplex(1 << 16);
                let connecting = client.connect(name.try_into().expect("a name"), near);
                let (connected, _) =
                    tokio::join!(connecting, TlsAcceptor::from(Arc::new(server)).accept(far));
                let error = connected
                    .err()
                    .map(|error| error.to_string().to_lowercase())
                    .unwrap_or_default();
                let holds = error.contains(&expected.to_lowercase())
                    && error.is_empty() == expected.is_empty();
                assert!(
                    holds,
                    "{shown} with {key} as {name}, trusting {trusted}: {error:?}"
                );
            }
        }
    }
}
