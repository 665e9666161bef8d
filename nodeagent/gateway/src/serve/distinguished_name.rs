//! Writes a certificate's subject or issuer as OpenSSL does with `-nameopt RFC2253`, and so as
//! nginx passes it on. Backends compare these texts, and `auth-tls-match-cn` matches them.

use std::fmt::Write as _;

use x509_parser::asn1_rs::{Any, Tag, ToDer as _};
use x509_parser::prelude::{AttributeTypeAndValue, X509Name};

/// OpenSSL's short names of the attributes that subjects have.
const NAMES: [(&str, &str); 42] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.13", "description"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.16", "postalAddress"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.18", "postOfficeBox"),
    ("2.5.4.19", "physicalDeliveryOfficeName"),
    ("2.5.4.20", "telephoneNumber"),
    ("2.5.4.41", "name"),
    ("2.5.4.42", "GN"),
    ("2.5.4.43", "initials"),
    ("2.5.4.44", "generationQualifier"),
    ("2.5.4.45", "x500UniqueIdentifier"),
    ("2.5.4.46", "dnQualifier"),
    ("2.5.4.51", "houseIdentifier"),
    ("2.5.4.54", "dmdName"),
    ("2.5.4.65", "pseudonym"),
    ("2.5.4.72", "role"),
    ("2.5.4.97", "organizationIdentifier"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.3", "mail"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.44", "uid"),
    ("1.2.643.3.131.1.1", "INN"),
    ("1.2.643.100.1", "OGRN"),
    ("1.2.643.100.3", "SNILS"),
    ("1.2.643.100.5", "OGRNIP"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
    ("1.2.840.113549.1.9.2", "unstructuredName"),
    ("1.2.840.113549.1.9.8", "unstructuredAddress"),
    ("1.3.6.1.4.1.311.60.2.1.1", "jurisdictionL"),
    ("1.3.6.1.4.1.311.60.2.1.2", "jurisdictionST"),
    ("1.3.6.1.4.1.311.60.2.1.3", "jurisdictionC"),
];

/// The attributes stand in reverse order, also within one relative name.
pub fn rfc_2253(name: &X509Name<'_>) -> String {
    let parts = name
        .iter()
        .map(|part| join_reversed(part.iter().map(attribute), "+"));
    join_reversed(parts, ",")
}

fn join_reversed(texts: impl Iterator<Item = String>, separator: &str) -> String {
    let mut texts = Vec::from_iter(texts);
    texts.reverse();
    texts.join(separator)
}

/// An unknown attribute, or a value that is no string, is written as its DER in hexadecimal.
fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let name = NAMES
        .iter()
        .find(|(known, _)| *known == oid)
        .map(|(_, name)| *name);
    match name.zip(as_utf8(value)) {
        Some((name, text)) => format!("{name}={}", escaped(&text)),
        None => {
            let digits = value
                .to_der_vec()
                .unwrap_or_default()
                .into_iter()
                .map(|byte| format!("{byte:02X}"));
            format!("{}=#{}", name.unwrap_or(&oid), String::from_iter(digits))
        }
    }
}

/// OpenSSL reads the types with one byte for each character as Latin-1.
fn as_utf8(value: &Any<'_>) -> Option<Vec<u8>> {
    let width = match value.tag() {
        Tag::Utf8String => return Some(value.data.to_vec()),
        Tag::NumericString
        | Tag::PrintableString
        | Tag::T61String
        | Tag::Ia5String
        | Tag::VisibleString => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return None,
    };
    let character = |bytes: &[u8]| {
        let code = bytes
            .iter()
            .fold(0, |code, byte| code << 8 | u32::from(*byte));
        char::from_u32(code).filter(|_| bytes.len() == width)
    };
    value
        .data
        .chunks(width)
        .map(character)
        .collect::<Option<String>>()
        .map(String::into_bytes)
}

/// The escapes keep a value from passing for another attribute.
fn escaped(value: &[u8]) -> String {
    let mut text = String::new();
    for (index, &byte) in value.iter().enumerate() {
        let is_at_edge =
            (index == 0 && b"# ".contains(&byte)) || (index + 1 == value.len() && byte == b' ');
        match byte {
            ..b' ' | 0x7f.. => _ = write!(text, "\\{byte:02X}"),
            _ if is_at_edge || b",+\"\\<>;".contains(&byte) => text.extend(['\\', byte.into()]),
            _ => text.push(byte.into()),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Makes a certificate with the subject `$2` in the string types `$1`, and prints how OpenSSL
    /// reads it.
    const SCRIPT: &str = r#"
        printf 'oid_section=oids\n[oids]\nbadge=1.2.3.4\n[req]\nstring_mask=%s\ndistinguished_name=none\n[none]\n' "$1" >config
        openssl req -config config -x509 -utf8 -multivalue-rdn -subj "$2" -outform DER -out made \
            -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key
        openssl x509 -inform DER -in made -noout -subject -nameopt RFC2253
    "#;

    #[test]
    fn a_subject_is_written_as_openssl_writes_it() {
        let all = String::from_iter(NAMES.map(|(oid, _)| format!("/{oid}=12")));
        for (types, subject) in [
            ("utf8only", all.as_str()),
            (
                "utf8only",
                r##"/O=# Müller, "A" <b>;\+\\ /UID=ann+CN=Ann+SN=Lee/badge=7"##,
            ),
            ("pkix", "/O=Müller/CN=Анна"),
            ("nombstr", "/O=Müller"),
        ] {
            let directory = tempfile::tempdir().expect("a directory");
            let mut bash = Command::new("bash");
            let output = bash
                .args(["-ec", SCRIPT, "-", types, subject])
                .current_dir(&directory)
                .output()
                .expect("bash");
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            let der = std::fs::read(directory.path().join("made")).expect("it was made");
            let (_, certificate) =
                x509_parser::parse_x509_certificate(&der).expect("a certificate");
            let written = format!("subject={}\n", rfc_2253(certificate.subject()));
            assert_eq!(written, String::from_utf8_lossy(&output.stdout));
        }
    }
}
