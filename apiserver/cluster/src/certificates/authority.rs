//! Writes certificates (RFC 5280, section 4.1).
//!
//! The subject is copied from the request as it is. rcgen, which makes the cluster's other
//! certificates, keeps one value of each attribute: a user would lose all groups but one.

use std::ops::Range;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use keelson_process::BoxError;
use rcgen::{KeyPair, SigningKey};
use x509_parser::prelude::{ParsedExtension, Pem};
use yasna::models::ObjectIdentifier;
use yasna::{DERWriter, Tag, construct_der, tags};

use super::request::SigningRequest;

/// Extensions, by the last number of their identifiers.
const KEY_USAGE: u64 = 15;
const ALTERNATIVE_NAMES: u64 = 17;
const BASIC_CONSTRAINTS: u64 = 19;
const AUTHORITY_KEY: u64 = 35;
const EXTENDED_KEY_USAGE: u64 = 37;
/// From 2050 on, years have four digits.
const LONG_YEARS: i64 = 2_524_608_000;

pub struct Authority {
    key: KeyPair,
    /// The signature algorithm, DER-encoded, as is `name`.
    algorithm: Vec<u8>,
    name: Vec<u8>,
    key_id: Option<Vec<u8>>,
    not_after: i64,
}

impl Authority {
    /// The key, and that one of the file's certificates which belongs to it.
    pub fn load(certificates: &Path, key: &Path) -> Result<Authority, BoxError> {
        let read = |path: &Path| {
            keelson_formats::text::read(path)
                .map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        let pair = KeyPair::from_pem(&read(key)?)?;
        for block in Pem::iter_from_buffer(read(certificates)?.as_bytes()) {
            let block = block?;
            let certificate = block.parse_x509()?;
            if *certificate.public_key().subject_public_key.data != *pair.public_key_raw() {
                continue;
            }
            let key_id = certificate.extensions().iter().find_map(|extension| {
                match extension.parsed_extension() {
                    ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
                    _ => None,
                }
            });
            return Ok(Authority {
                algorithm: algorithm(&pair)
                    .ok_or("the signing key must be RSA, P-256, P-384 or Ed25519")?,
                key: pair,
                name: certificate.subject().as_raw().to_vec(),
                key_id,
                not_after: certificate.validity().not_after.timestamp(),
            });
        }
        Err(format!(
            "{} holds no certificate of the key {}",
            certificates.display(),
            key.display()
        )
        .into())
    }

    /// A certificate in PEM for this time, in seconds since the epoch, but for no longer than the
    /// authority's own.
    pub fn sign(
        &self,
        request: &SigningRequest,
        usages: &[&str],
        time: Range<i64>,
    ) -> Result<String, BoxError> {
        let validity = [
            Timestamp::from_second(time.start)?,
            Timestamp::from_second(time.end.min(self.not_after))?,
        ];
        let validity = sequence(&validity.map(moment));
        let extensions = sequence(&self.extensions(request, usages));
        let signed = sequence(&[
            construct_der(|out| out.write_tagged(Tag::context(0), |version| version.write_u8(2))),
            construct_der(|serial| {
                serial.write_bigint_bytes(
                    &keelson_process::identity::revocation::serial_number(rand::random()),
                    true,
                )
            }),
            self.algorithm.clone(),
            self.name.clone(),
            validity,
            request.subject.clone(),
            request.public_key.clone(),
            construct_der(|out| {
                out.write_tagged(Tag::context(3), |out| out.write_der(&extensions))
            }),
        ]);
        let signature = self.key.sign(&signed)?;
        let signature =
            construct_der(|out| out.write_bitvec_bytes(&signature, 8 * signature.len()));
        let certificate = sequence(&[signed, self.algorithm.clone(), signature]);
        let lines: Vec<String> = certificate
            .chunks(48)
            .map(|line| STANDARD.encode(line))
            .collect();
        Ok(format!(
            "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
            lines.join("\n")
        ))
    }

    fn extensions(&self, request: &SigningRequest, usages: &[&str]) -> Vec<Vec<u8>> {
        let has = |usage: &str| usages.contains(&usage);
        let purpose = identifier(&[
            1,
            3,
            6,
            1,
            5,
            5,
            7,
            3,
            if has("server auth") { 1 } else { 2 },
        ]);
        let mut all = vec![
            extension(BASIC_CONSTRAINTS, &sequence(&[])),
            extension(EXTENDED_KEY_USAGE, &sequence(&[purpose])),
        ];
        let bits =
            (u8::from(has("digital signature")) << 7) | (u8::from(has("key encipherment")) << 5);
        if bits != 0 {
            let bits = construct_der(|out| {
                out.write_bitvec_bytes(&[bits], 8 - bits.trailing_zeros() as usize)
            });
            all.push(extension(KEY_USAGE, &bits));
        }
        all.extend(
            self.key_id
                .iter()
                .map(|id| extension(AUTHORITY_KEY, &sequence(&[tagged(Tag::context(0), id)]))),
        );
        all.extend(
            request
                .alternative_names
                .iter()
                .map(|names| extension(ALTERNATIVE_NAMES, names)),
        );
        all
    }
}

fn algorithm(key: &KeyPair) -> Option<Vec<u8>> {
    let known = [
        (
            &rcgen::PKCS_ECDSA_P256_SHA256,
            vec![identifier(&[1, 2, 840, 10045, 4, 3, 2])],
        ),
        (
            &rcgen::PKCS_ECDSA_P384_SHA384,
            vec![identifier(&[1, 2, 840, 10045, 4, 3, 3])],
        ),
        (&rcgen::PKCS_ED25519, vec![identifier(&[1, 3, 101, 112])]),
        (
            &rcgen::PKCS_RSA_SHA256,
            vec![
                identifier(&[1, 2, 840, 113_549, 1, 1, 11]),
                construct_der(|out| out.write_null()),
            ],
        ),
    ];
    known
        .iter()
        .find(|(algorithm, _)| *algorithm == key.algorithm())
        .map(|(_, parts)| sequence(parts))
}

fn extension(number: u64, value: &[u8]) -> Vec<u8> {
    let critical = matches!(number, BASIC_CONSTRAINTS | KEY_USAGE)
        .then(|| construct_der(|out| out.write_bool(true)));
    sequence(&[
        identifier(&[2, 5, 29, number]),
        critical.unwrap_or_default(),
        tagged(tags::TAG_OCTETSTRING, value),
    ])
}

fn moment(time: Timestamp) -> Vec<u8> {
    let text = time.strftime("%Y%m%d%H%M%SZ").to_string().into_bytes();
    if time.as_second() < LONG_YEARS {
        tagged(tags::TAG_UTCTIME, &text[2..])
    } else {
        tagged(tags::TAG_GENERALIZEDTIME, &text)
    }
}

fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    construct_der(|out| {
        out.write_sequence(|items| parts.iter().for_each(|part| items.next().write_der(part)))
    })
}

fn identifier(numbers: &[u64]) -> Vec<u8> {
    construct_der(|out| out.write_oid(&ObjectIdentifier::from_slice(numbers)))
}

fn tagged(tag: Tag, bytes: &[u8]) -> Vec<u8> {
    construct_der(|out: DERWriter<'_>| out.write_tagged_implicit(tag, |out| out.write_bytes(bytes)))
}
