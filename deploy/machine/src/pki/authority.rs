//! The certificate authority of a cluster: one key, kept beside what it signs, readable by root
//! only.

use std::net::{IpAddr, Ipv4Addr};

use keelson_process::identity::incarnation::URI_PREFIX;
use keelson_process::identity::revocation;
use keelson_terminal::{Error, Result};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};

use super::{Certificate, Pair, Pairs};
use crate::cluster::Layout;
use crate::files;

const LIFETIME_DAYS: i64 = 365;
const AUTHORITY_DAYS: i64 = 3650;
/// The organization in a witness's certificate is this prefix and the ID of its admission.
const WITNESS_PREFIX: &str = "keelson:witness:";
/// The common name that members of the store demand of each other.
const MEMBER: &str = "keelson:raftstore";
/// The attribute of a subject in which Kubernetes expects a user's UID.
const UID_OID: [u64; 8] = [1, 3, 6, 1, 4, 1, 57683, 2];

/// Whom a certificate speaks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    pub common_name: String,
    pub organizations: Vec<String>,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    /// The incarnation of a component. The first incarnation is not written into a certificate.
    pub incarnation: u64,
}

impl Subject {
    /// A witness's member of the store. It has no DNS name, and the API does not accept it.
    pub fn of_witness(admission: &str, address: IpAddr, incarnation: u64) -> Self {
        Self {
            common_name: MEMBER.to_owned(),
            organizations: vec![format!("{WITNESS_PREFIX}{admission}")],
            dns_names: Vec::new(),
            addresses: vec![IpAddr::from(Ipv4Addr::LOCALHOST), address],
            incarnation,
        }
    }

    /// A node that is a machine of its own.
    pub fn of_node(node: &str, address: IpAddr) -> Self {
        Self {
            common_name: format!("system:node:{node}"),
            organizations: vec!["system:nodes".to_owned()],
            dns_names: vec![node.to_owned()],
            addresses: vec![IpAddr::from(Ipv4Addr::LOCALHOST), address],
            incarnation: 0,
        }
    }
}

/// Returns the ID of the admission, if these are the names in a witness's certificate.
pub fn witness_admission<'a>(common_name: &str, organizations: &'a [String]) -> Option<&'a str> {
    organizations
        .first()
        .filter(|_| common_name == MEMBER)?
        .strip_prefix(WITNESS_PREFIX)
}

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
}

impl Authority {
    /// Takes up the cluster's CA, or makes one.
    pub fn ensure(layout: &Layout) -> Result<Self> {
        let pairs = Pairs::lock(layout)?;
        if !files::exists(&layout.pki_file("ca", "crt"))? {
            pairs.write("ca", &Self::make()?)?;
        }
        Self::open(&pairs)
    }

    pub(super) fn open(pairs: &Pairs) -> Result<Self> {
        let damaged = |error: &dyn std::fmt::Display| {
            Error::new(format!("the cluster's CA in {} is damaged: {error}", pairs.layout.pki().display()))
                .hint("restore ca.crt and ca.key from a backup: every identity of the cluster hangs on them")
        };
        let pair = pairs.read("ca")?;
        let key = KeyPair::from_pem(&pair.key).map_err(|error| damaged(&error))?;
        let issuer =
            Issuer::from_ca_cert_pem(&pair.certificate, key).map_err(|error| damaged(&error))?;
        let (certificate, now) = (
            Certificate::read(pairs.layout, "ca")?,
            jiff::Timestamp::now(),
        );
        if now < certificate.begins {
            return Err(Error::new(format!(
                "the clock says {now:.0}, which is before the cluster's CA was made"
            ))
            .hint("set the clock, and let it follow a time server"));
        }
        Ok(Self {
            issuer,
            certificate,
        })
    }

    /// A new CA, with a name that no other has.
    pub fn make() -> Result<Pair> {
        let failed = |error: rcgen::Error| Error::tried("make the cluster's CA", error);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(
            DnType::CommonName,
            format!("keelson-ca-{:08x}", rand::random::<u32>()),
        );
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
            KeyUsagePurpose::DigitalSignature,
        ];
        set_validity(&mut parameters, AUTHORITY_DAYS);
        Ok(Pair {
            certificate: parameters.self_signed(&key).map_err(failed)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Whether `<name>.crt` and `<name>.key` are there for the subject, and need no renewal.
    pub(super) fn has_issued(
        &self,
        layout: &Layout,
        name: &str,
        subject: &Subject,
    ) -> Result<bool> {
        let read = |extension| {
            let file = layout.pki_file(name, extension);
            files::if_intact(&file, |file| keelson_formats::text::read_bytes(file))
        };
        let certificate = read("crt")?.and_then(|pem| {
            Certificate::all(&String::from_utf8_lossy(&pem))
                .into_iter()
                .next()
        });
        Ok(
            read("subject")?.is_some_and(|old| old == format!("{subject:?}").as_bytes())
                && files::exists(&layout.pki_file(name, "key"))?
                && certificate
                    .is_some_and(|old| old.is_fresh(&self.certificate, jiff::Timestamp::now())),
        )
    }

    pub(super) fn issue(&self, pairs: &Pairs, name: &str, subject: &Subject) -> Result<()> {
        let SigningRequest { key, pem } = SigningRequest::new(name)?;
        pairs.write(
            name,
            &Pair {
                certificate: self.sign(&pem, subject)?,
                key,
            },
        )?;
        tracing::info!(name, "issued a certificate");
        files::write(
            &pairs.layout.pki_file(name, "subject"),
            format!("{subject:?}").as_bytes(),
            0o644,
        )
    }

    /// A certificate for a key that stays where it was made. Of the request nothing counts but the
    /// key.
    pub fn sign(&self, request: &str, subject: &Subject) -> Result<String> {
        self.sign_with_serial(request, subject, revocation::serial_number(rand::random()))
    }

    /// Signs a renewal of a certificate in DER form. It counts as issued when its predecessor was,
    /// so that a revocation covers it even if a restored cluster learns of that only after the
    /// renewal.
    pub fn sign_renewal(
        &self,
        request: &str,
        subject: &Subject,
        predecessor: &[u8],
    ) -> Result<String> {
        let parsed = x509_parser::parse_x509_certificate(predecessor).ok();
        let serial = parsed
            .as_ref()
            .map(|(_, certificate)| certificate.raw_serial());
        let dated = serial.filter(|serial| revocation::issued_at(serial).is_some());
        let Some((issue, _random)) = dated.and_then(<[u8]>::split_last_chunk::<8>) else {
            return self.sign(request, subject);
        };
        self.sign_with_serial(
            request,
            subject,
            [issue, &rand::random::<[u8; 8]>()].concat(),
        )
    }

    fn sign_with_serial(
        &self,
        request: &str,
        subject: &Subject,
        serial: Vec<u8>,
    ) -> Result<String> {
        if subject.organizations.len() > 2 {
            return Err(
                Error::new("a certificate made here names two groups at most")
                    .hint("bind further roles to the user"),
            );
        }
        let failed = |error| cannot_sign(subject, error);
        let request = CertificateSigningRequestParams::from_pem(request).map_err(failed)?;
        let signed = parameters(subject, serial)
            .and_then(|own| own.signed_by(&request.public_key, &self.issuer));
        Ok(signed.map_err(failed)?.pem())
    }
}

/// Checks the CA of an unpacked backup, whatever the clock says. Returns the one that signs.
pub fn verify(backup: &Layout) -> Result<Certificate> {
    let damaged = |why: &dyn std::fmt::Display| Error::new(format!("the CA is damaged: {why}"));
    let pair = Pairs::lock(backup)?
        .read("ca")
        .map_err(|error| damaged(&error))?;
    let key =
        KeyPair::from_pem(&pair.key).map_err(|error| damaged(&format_args!("ca.key: {error}")))?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(pair.certificate.as_bytes())
        .map_err(|error| damaged(&error))?;
    let signer = pem.parse_x509().map_err(|error| damaged(&error))?;
    if signer.public_key().raw != key.subject_public_key_info() {
        return Err(damaged(&"ca.key is not the key of ca.crt"));
    }
    if signer.subject() == signer.issuer() {
        signer
            .verify_signature(None)
            .map_err(|error| damaged(&format_args!("ca.crt: {error}")))?;
    }
    Certificate::read(backup, "ca")
}

/// A new key, and the request by which it gets a certificate.
pub struct SigningRequest {
    /// The private key, in PEM like the request.
    pub key: String,
    pub pem: String,
}

impl SigningRequest {
    pub fn new(name: &str) -> Result<SigningRequest> {
        let made = || {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            let mut parameters = CertificateParams::default();
            parameters.distinguished_name.push(DnType::CommonName, name);
            let pem = parameters.serialize_request(&key)?.pem()?;
            Ok(SigningRequest {
                key: key.serialize_pem(),
                pem,
            })
        };
        made().map_err(|error: rcgen::Error| Error::tried("make a key", error))
    }
}

fn cannot_sign(subject: &Subject, error: rcgen::Error) -> Error {
    Error::tried(
        format!("sign a certificate for {}", subject.common_name),
        error,
    )
}

fn parameters(subject: &Subject, serial: Vec<u8>) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::default();
    parameters
        .distinguished_name
        .push(DnType::CommonName, &subject.common_name);
    // The library keeps one value for each type of name, and has two ways to say "organization".
    let types = [
        DnType::OrganizationName,
        DnType::CustomDnType(vec![2, 5, 4, 10]),
    ];
    for (kind, organization) in types.into_iter().zip(&subject.organizations) {
        parameters.distinguished_name.push(kind, organization);
    }
    if witness_admission(&subject.common_name, &subject.organizations).is_some() {
        // API servers authenticate nobody by a certificate with an empty UID, even if they know
        // nothing of witnesses.
        parameters
            .distinguished_name
            .push(DnType::CustomDnType(UID_OID.to_vec()), "");
    }
    for name in &subject.dns_names {
        parameters
            .subject_alt_names
            .push(SanType::DnsName(name.as_str().try_into()?));
    }
    parameters
        .subject_alt_names
        .extend(subject.addresses.iter().copied().map(SanType::IpAddress));
    if subject.incarnation > 0 {
        parameters.subject_alt_names.push(SanType::URI(
            format!("{URI_PREFIX}{}", subject.incarnation).try_into()?,
        ));
    }
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ClientAuth,
        ExtendedKeyUsagePurpose::ServerAuth,
    ];
    // Strict verifiers, such as Python's, demand it.
    parameters.use_authority_key_identifier_extension = true;
    parameters.serial_number = Some(serial.into());
    set_validity(&mut parameters, LIFETIME_DAYS);
    Ok(parameters)
}

/// From a little before now, since the clocks of machines differ.
fn set_validity(parameters: &mut CertificateParams, days: i64) {
    let now = jiff::Timestamp::now();
    let hours = |hours: i64| jiff::SignedDuration::from_hours(hours);
    let date = |time: jiff::Timestamp| {
        let date = time.to_zoned(jiff::tz::TimeZone::UTC).date();
        let (month, day) = (date.month().unsigned_abs(), date.day().unsigned_abs());
        rcgen::date_time_ymd(i32::from(date.year()), month, day)
    };
    parameters.not_before = date(now - hours(24));
    parameters.not_after = date(now + hours(24 * days));
}

#[cfg(test)]
mod tests {
    use keelson_process::identity::Identity;

    use super::*;

    /// rcgen's default is P-384, with which each handshake takes longer.
    #[test]
    fn keys_are_on_the_curve_p256() -> Result<()> {
        let key = KeyPair::from_pem(&SigningRequest::new("a")?.key).expect("a key");
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        Ok(())
    }

    #[test]
    fn no_group_is_dropped_from_a_certificate() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (authority, request) = (
            Authority::ensure(&Layout::new(root.path()))?,
            SigningRequest::new("a")?,
        );
        let mut subject = Subject::of_node("a", [192, 0, 2, 1].into());
        subject.organizations.push("second".to_owned());
        let (_, signed) =
            x509_parser::pem::parse_x509_pem(authority.sign(&request.pem, &subject)?.as_bytes())
                .expect("PEM");
        assert_eq!(
            Identity::of_certificate(&signed.contents)
                .expect("an identity")
                .organizations,
            subject.organizations
        );
        subject.organizations.push("third".to_owned());
        assert!(authority.sign(&request.pem, &subject).is_err());
        Ok(())
    }
}
