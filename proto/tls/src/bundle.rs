//! The certificates that somebody trusts. This is the only place where they become trust anchors.
//!
//! webpki takes any certificate for an anchor, and reads only its name, its key and its name
//! constraints. A server's or a client's own certificate in a bundle could then sign for any name.
//! So webpki gets only those that Go and OpenSSL would let sign, and any other stands for itself
//! alone.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerifier};
use rustls::client::{
    WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName,
    RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::pem::{Error, chain, provider};
use crate::verifier::{self, Presented};
use crate::x509::{Purpose, check_validity, has_signed, parse, validity};

#[derive(Debug)]
pub struct Bundle {
    certificates: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    anchors: Vec<Anchor>,
}

/// A CA, with the limits that webpki does not check.
#[derive(Debug)]
struct Anchor {
    /// The position of its certificate in the bundle.
    index: usize,
    anchor: TrustAnchor<'static>,
    validity: RangeInclusive<u64>,
    purposes: Vec<Purpose>,
    max_intermediates: usize,
}

/// A certificate of version 1 cannot say that it is a CA. It counts as one if it is a root, as in
/// OpenSSL.
fn may_sign(certificate: &X509Certificate<'_>) -> bool {
    let is_old_root =
        certificate.version() == X509Version::V1 && certificate.subject() == certificate.issuer();
    let is_for_signing = certificate
        .key_usage()
        .is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()));
    (certificate.is_ca() || is_old_root) && is_for_signing
}

impl Bundle {
    /// A certificate that cannot be parsed is left out.
    pub fn new(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Bundle {
        let mut bundle = Bundle {
            certificates: Vec::new(),
            subjects: Vec::new(),
            anchors: Vec::new(),
        };
        for certificate in certificates {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates([certificate.clone()]);
            let (Ok(parsed), Some(anchor)) = (parse(&certificate), store.roots.pop()) else {
                continue;
            };
            if may_sign(&parsed) {
                let path_length = parsed
                    .basic_constraints()
                    .ok()
                    .flatten()
                    .and_then(|it| it.value.path_len_constraint);
                bundle.anchors.push(Anchor {
                    index: bundle.certificates.len(),
                    anchor,
                    validity: validity(&parsed),
                    purposes: [Purpose::Server, Purpose::Client]
                        .into_iter()
                        .filter(|it| it.fits(&parsed))
                        .collect(),
                    max_intermediates: path_length.map_or(usize::MAX, |length| length as usize),
                });
            }
            bundle
                .subjects
                .push(parsed.subject().as_raw().to_vec().into());
            bundle.certificates.push(certificate);
        }
        bundle
    }

    /// Reads the CAs by which the components know each other. It fails if one of them is damaged.
    pub fn of_cluster(pem: &[u8]) -> Result<Bundle, Error> {
        let certificates = chain(pem)?;
        let (count, bundle) = (certificates.len(), Bundle::new(certificates));
        if bundle.certificates.len() < count {
            return Err(rustls::Error::from(CertificateError::BadEncoding).into());
        }
        Ok(bundle.undated())
    }

    /// Ignores the dates of the CAs. A cluster whose own CA has expired, or was made under a wrong
    /// clock, must keep running so that the CA can be rotated.
    pub fn undated(mut self) -> Bundle {
        self.anchors
            .iter_mut()
            .for_each(|anchor| anchor.validity = 0..=u64::MAX);
        self
    }

    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// A client chooses its certificate by these names.
    pub fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn anchors(&self, purpose: Purpose, now: UnixTime) -> impl Iterator<Item = &Anchor> {
        self.anchors.iter().filter(move |it| {
            it.purposes.contains(&purpose) && it.validity.contains(&now.as_secs())
        })
    }

    /// Accepts a certificate that is in the bundle itself, or that has a chain to one of its CAs.
    /// It checks no name.
    pub fn verify(
        &self,
        purpose: Purpose,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        // `openssl req -x509` marks its certificate as a CA. Go and OpenSSL take that as a peer's
        // own, and webpki does not.
        if self.certificates.contains(leaf) {
            let parsed = parse(leaf)?;
            check_validity(&parsed, now)?;
            return purpose
                .fits(&parsed)
                .then_some(())
                .ok_or(CertificateError::InvalidPurpose.into());
        }
        let signers = intermediates
            .iter()
            .filter(|it| parse(it).is_ok_and(|parsed| may_sign(&parsed)));
        let intermediates = Vec::from_iter(signers.cloned());
        let mut by_depth = BTreeMap::<usize, Vec<_>>::new();
        for Anchor {
            anchor,
            max_intermediates,
            ..
        } in self.anchors(purpose, now)
        {
            by_depth
                .entry(intermediates.len().min(*max_intermediates))
                .or_default()
                .push(anchor.clone());
        }
        let mut outcome = Err(CertificateError::UnknownIssuer.into());
        for (depth, roots) in by_depth {
            outcome = outcome.or_else(|_| {
                follow(
                    purpose,
                    leaf,
                    &intermediates[..depth],
                    RootCertStore { roots },
                    now,
                )
            });
        }
        outcome
    }

    /// Whether one of the CAs has signed a certificate directly. This is for what webpki does not
    /// read: version 1, and a host in the common name. Nothing checks those against name
    /// constraints, so a CA with such constraints does not count.
    pub fn has_issued(&self, purpose: Purpose, leaf: &X509Certificate<'_>, now: UnixTime) -> bool {
        let mut unconstrained = self
            .anchors(purpose, now)
            .filter(|it| it.anchor.name_constraints.is_none());
        unconstrained
            .any(|it| parse(&self.certificates[it.index]).is_ok_and(|ca| has_signed(&ca, leaf)))
    }

    pub fn verify_server(&self, server: &Presented<'_>) -> Result<(), rustls::Error> {
        self.verify(
            Purpose::Server,
            server.leaf,
            server.intermediates,
            server.now,
        )?;
        verify_server_name(&ParsedCertificate::try_from(server.leaf)?, server.name)
    }

    pub fn server_verifier(self) -> Arc<dyn ServerCertVerifier> {
        verifier::checking(move |server| self.verify_server(server))
    }

    /// Begins the configuration of a client that trusts the bundle.
    pub fn client_config(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        crate::client()
            .dangerous()
            .with_custom_certificate_verifier(self.server_verifier())
    }
}

/// Has webpki search a chain from the leaf to one of the roots.
fn follow(
    purpose: Purpose,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: RootCertStore,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    match purpose {
        Purpose::Server => {
            let leaf = ParsedCertificate::try_from(leaf)?;
            verify_server_cert_signed_by_trust_anchor(
                &leaf,
                &roots,
                intermediates,
                now,
                verifier::algorithms().all,
            )
        }
        Purpose::Client => {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
            verifier
                .map_err(|_| CertificateError::UnknownIssuer)?
                .verify_client_cert(leaf, intermediates, now)
                .map(drop)
        }
    }
}

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub bundle: Bundle,
    pub is_mandatory: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.bundle.subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.bundle
            .verify(Purpose::Client, leaf, intermediates, now)
            .map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &verifier::algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &verifier::algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        verifier::algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::BasicConstraints::{Constrained, Unconstrained};
    use rcgen::{
        CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
        KeyUsagePurpose, date_time_ymd,
    };

    use super::*;

    type Made = CertifiedIssuer<'static, KeyPair>;
    type Change = fn(&mut CertificateParams);

    const NO_CA: Change = |it| it.is_ca = IsCa::ExplicitNoCa;
    const EXPIRED: Change = |it| it.not_after = date_time_ymd(2001, 1, 1);
    const NO_SIGNER: Change = |it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature];

    /// Makes a CA, unless the change says otherwise.
    fn make(name: &str, issuer: Option<&Made>, change: Change) -> Made {
        let (mut parameters, key) = (
            CertificateParams::default(),
            KeyPair::generate().expect("a key"),
        );
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(Unconstrained);
        change(&mut parameters);
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(parameters, key, issuer).expect("signed"),
            None => CertifiedIssuer::self_signed(parameters, key).expect("signed"),
        }
    }

    /// Returns whether the chain is accepted for a server, and for a client.
    fn accepts(bundle: &Bundle, chain: &[&Made]) -> [bool; 2] {
        let chain = Vec::from_iter(chain.iter().map(|it| it.der().clone()));
        [Purpose::Server, Purpose::Client].map(|it| {
            bundle
                .verify(it, &chain[0], &chain[1..], UnixTime::now())
                .is_ok()
        })
    }

    #[test]
    fn only_a_valid_ca_signs_and_any_other_certificate_stands_for_itself() {
        let (both, neither) = ([true; 2], [false; 2]);
        let for_servers: Change =
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let cases: [(&str, Change, _, _); 6] = [
            ("a CA", |_| {}, both, both),
            ("no CA", NO_CA, both, neither),
            (
                "without basic constraints",
                |it| it.is_ca = IsCa::NoCa,
                both,
                neither,
            ),
            ("not for signing certificates", NO_SIGNER, both, neither),
            ("expired", EXPIRED, neither, neither),
            ("for servers", for_servers, [true, false], [true, false]),
        ];
        for (name, change, itself, signed) in cases {
            let trusted = make(name, None, change);
            let (bundle, leaf) = (
                Bundle::new([trusted.der().clone()]),
                make("admin", Some(&trusted), NO_CA),
            );
            assert_eq!(
                [
                    accepts(&bundle, &[&trusted]),
                    accepts(&bundle, &[&leaf, &trusted])
                ],
                [itself, signed],
                "{name}"
            );
            let leaf = parse(leaf.der()).expect("a certificate");
            assert_eq!(
                bundle.has_issued(Purpose::Client, &leaf, UnixTime::now()),
                signed[1],
                "{name}"
            );
        }
    }

    #[test]
    fn an_intermediate_must_be_allowed_by_its_ca_and_by_its_own_key_usage() {
        let cases: [(Change, Change, bool); 3] = [
            (|it| it.is_ca = IsCa::Ca(Constrained(1)), |_| {}, true),
            (|it| it.is_ca = IsCa::Ca(Constrained(0)), |_| {}, false),
            (|_| {}, NO_SIGNER, false),
        ];
        for (of_root, of_middle, is_accepted) in cases {
            let root = make("root", None, of_root);
            let (bundle, middle) = (
                Bundle::new([root.der().clone()]),
                make("middle", Some(&root), of_middle),
            );
            assert_eq!(
                accepts(
                    &bundle,
                    &[&make("ann", Some(&middle), NO_CA), &middle, &root]
                ),
                [is_accepted; 2]
            );
        }
    }

    #[test]
    fn the_clusters_ca_outlives_its_dates_but_must_be_a_ca() {
        for (change, is_accepted) in [(EXPIRED, true), (NO_CA, false)] {
            let trusted = make("ca", None, change);
            let bundle = Bundle::of_cluster(trusted.pem().as_bytes()).expect("a bundle");
            assert_eq!(
                accepts(&bundle, &[&make("node", Some(&trusted), NO_CA)]),
                [is_accepted; 2]
            );
        }
    }
}
