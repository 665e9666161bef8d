//! The CAs of a Secret, which check the certificates of clients as OpenSSL does for nginx.

use std::collections::{HashMap, HashSet};

use keelson_process::identity::Bundle;
use keelson_process::identity::x509::{self, Purpose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::prelude::{
    ASN1Time, CertificateRevocationList, FromDer, X509Certificate, X509Version,
};

const MAX_AUTHORITIES: usize = 256;

pub struct Authority {
    bundle: Bundle,
    /// The revocation lists, keyed by issuer name. Their signatures would add nothing: a user who
    /// can write the lists can write the CAs too.
    revocations: HashMap<Vec<u8>, Revocations>,
}

#[derive(Default)]
struct Revocations {
    serials: HashSet<Vec<u8>>,
    /// When the latest list ends, in seconds since the epoch.
    ends: i64,
}

/// Why a client's certificate is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Nothing is wrong with the chain but that it leads to no certificate of the Secret within the
    /// allowed depth.
    UnknownIssuer,
    /// It is not for clients, or its chain has a signer that is no valid CA.
    Invalid,
    Expired,
    Revoked,
    NoCurrentList,
}

impl Authority {
    /// The CAs are PEM, and the lists PEM or DER. The error says what is wrong with them.
    pub fn load(authorities: &[u8], revocations: Option<&[u8]>) -> Result<Authority, &'static str> {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(authorities)
            .collect::<Result<_, _>>()
            .unwrap_or_default();
        if certificates.len() > MAX_AUTHORITIES {
            return Err("ca.crt has more than 256 certificates");
        }
        let bundle = Bundle::new(certificates);
        if bundle.certificates().is_empty() {
            return Err("ca.crt has no certificate in PEM");
        }
        let revocations = revocations
            .map_or(Some(HashMap::new()), read_lists)
            .ok_or("ca.crl is no revocation list")?;
        Ok(Authority {
            bundle,
            revocations,
        })
    }

    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// The client's own certificate comes first, and `depth` of those after it may be
    /// intermediates.
    pub fn verify(&self, chain: &[CertificateDer<'_>], depth: usize) -> Result<(), Rejection> {
        let chain = &chain[..chain.len().min(1 + depth)];
        let presented = chain
            .iter()
            .map(|it| x509::parse(it).map_err(|_| Rejection::Invalid));
        let presented: Vec<_> = presented.collect::<Result<_, _>>()?;
        let (leaf, now) = (
            presented.first().ok_or(Rejection::Invalid)?,
            UnixTime::now(),
        );
        x509::check_validity(leaf, now).map_err(|_| Rejection::Expired)?;
        let own = Vec::from_iter(
            self.bundle
                .certificates()
                .iter()
                .filter_map(|it| x509::parse(it).ok()),
        );
        if accepts(&self.bundle, leaf, chain, now) {
            return self.check_revocations(&presented, own);
        }
        if presented
            .iter()
            .any(|issued| own.iter().any(|it| x509::has_signed(it, issued)))
        {
            return Err(Rejection::Invalid);
        }
        // A backend may accept an unknown CA, so the chain must be sound as far as it goes.
        Err(
            match chain.last().filter(|_| chain.len() > 1 || is_root(leaf)) {
                Some(top)
                    if !accepts(&Bundle::new([top.clone().into_owned()]), leaf, chain, now) =>
                {
                    Rejection::Invalid
                }
                Some(_) if !self.revocations.is_empty() => Rejection::NoCurrentList,
                _ => Rejection::UnknownIssuer,
            },
        )
    }

    /// Once there are lists, a certificate whose issuer has no current one may be revoked.
    fn check_revocations<'a>(
        &self,
        presented: &[X509Certificate<'a>],
        mut own: Vec<X509Certificate<'a>>,
    ) -> Result<(), Rejection> {
        if self.revocations.is_empty() {
            return Ok(());
        }
        let list = |it: &X509Certificate<'_>| self.revocations.get(it.issuer().as_raw());
        // A client may repeat the CAs of the Secret, whose own issuers need not be known.
        let mut brought = presented[..1]
            .iter()
            .chain(presented[1..].iter().filter(|it| !own.contains(it)));
        if brought.any(|it| list(it).is_none_or(|list| list.ends < ASN1Time::now().timestamp())) {
            return Err(Rejection::NoCurrentList);
        }
        let mut unchecked = presented.to_vec();
        while let Some(certificate) = unchecked.pop() {
            if list(&certificate)
                .is_some_and(|list| list.serials.contains(&certificate.serial.to_bytes_be()))
            {
                return Err(Rejection::Revoked);
            }
            unchecked.extend(own.extract_if(.., |it| it.subject() == certificate.issuer()));
        }
        Ok(())
    }
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject() == certificate.issuer()
}

/// `leaf` is the first certificate of the chain.
fn accepts(
    bundle: &Bundle,
    leaf: &X509Certificate<'_>,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> bool {
    let is_issued = || bundle.has_issued(Purpose::Client, leaf, now);
    let is_trusted = match bundle.verify(Purpose::Client, &chain[0], &chain[1..], now) {
        // Unlike Go, OpenSSL lets only a self-signed certificate stand for itself.
        Ok(()) => !bundle.certificates().contains(&chain[0]) || is_root(leaf) || is_issued(),
        // webpki reads no certificate of version 1, which `openssl x509 -req` makes.
        Err(_) => leaf.version() == X509Version::V1 && is_issued(),
    };
    is_trusted
        && leaf.key_usage().is_ok_and(|usage| {
            usage.is_none_or(|it| it.value.digital_signature() || it.value.key_agreement())
        })
}

fn read_lists(lists: &[u8]) -> Option<HashMap<Vec<u8>, Revocations>> {
    let mut all: Vec<_> = CertificateRevocationListDer::pem_slice_iter(lists)
        .collect::<Result<_, _>>()
        .ok()?;
    if all.is_empty() {
        all.push(lists.to_vec().into());
    }
    let mut by_issuer = HashMap::<_, Revocations>::new();
    for list in &all {
        let (_, list) = CertificateRevocationList::from_der(list).ok()?;
        let known = by_issuer
            .entry(list.issuer().as_raw().to_vec())
            .or_default();
        known.serials.extend(
            list.iter_revoked_certificates()
                .map(|it| it.serial().to_bytes_be()),
        );
        known.ends = known
            .ends
            .max(list.next_update().map_or(i64::MAX, |time| time.timestamp()));
    }
    Some(by_issuer)
}
