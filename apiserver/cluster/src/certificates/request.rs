//! What `spec.request` (PKCS #10) and `status.certificate` hold. Both are PEM in base64.

use apiserver_validation::fields::Fields;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::prelude::{
    AttributeTypeAndValue, FromDer, GeneralName, ParsedExtension, Pem, X509CertificationRequest,
};

/// All that counts of a request. Other extensions that it asks for are not granted.
#[derive(Debug, Default)]
pub struct SigningRequest {
    /// The subject, DER-encoded, as are the key and the alternative names.
    pub subject: Vec<u8>,
    pub public_key: Vec<u8>,
    pub alternative_names: Option<Vec<u8>>,
    /// There are alternative names, and all are DNS names or addresses.
    pub names_hosts_only: bool,
    pub common_names: Vec<String>,
    pub organizations: Vec<String>,
}

impl SigningRequest {
    /// Reads the request of a CertificateSigningRequest, and checks its signature.
    pub fn of(object: &Value) -> Result<SigningRequest, String> {
        let text = STANDARD
            .decode(object.sub("spec").text("request"))
            .unwrap_or_default();
        let block = Pem::iter_from_buffer(&text).next().and_then(Result::ok);
        let block = block.filter(|block| block.label == "CERTIFICATE REQUEST");
        let block = block.ok_or("PEM block type must be CERTIFICATE REQUEST")?;
        let (_, parsed) = X509CertificationRequest::from_der(&block.contents)
            .map_err(|error| error.to_string())?;
        parsed
            .verify_signature()
            .map_err(|error| error.to_string())?;
        let asked = &parsed.certification_request_info;
        let mut request = SigningRequest {
            subject: asked.subject.as_raw().to_vec(),
            public_key: asked.subject_pki.raw.to_vec(),
            common_names: asked
                .subject
                .iter_common_name()
                .map(name)
                .collect::<Result<_, _>>()?,
            organizations: asked
                .subject
                .iter_organization()
                .map(name)
                .collect::<Result<_, _>>()?,
            ..SigningRequest::default()
        };
        for attribute in asked.attributes() {
            let ParsedCriAttribute::ExtensionRequest(wanted) = attribute.parsed_attribute() else {
                continue;
            };
            for extension in &wanted.extensions {
                let ParsedExtension::SubjectAlternativeName(names) = extension.parsed_extension()
                else {
                    continue;
                };
                let is_host = |name: &GeneralName<'_>| {
                    matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
                };
                request.names_hosts_only =
                    !names.general_names.is_empty() && names.general_names.iter().all(is_host);
                request.alternative_names = Some(extension.value.to_vec());
            }
        }
        Ok(request)
    }
}

/// A name that cannot be read here cannot be checked, while others might read it.
fn name(attribute: &AttributeTypeAndValue<'_>) -> Result<String, &'static str> {
    attribute
        .as_str()
        .map(str::to_owned)
        .map_err(|_| "the names of the subject must be in ASCII or UTF-8")
}

/// When the first certificate of a chain ends, in seconds since the epoch; or what is wrong with
/// the chain.
pub fn expiry(chain: &str) -> Result<i64, String> {
    let text = STANDARD.decode(chain).unwrap_or_default();
    let mut first = None;
    for block in Pem::iter_from_buffer(&text).map_while(Result::ok) {
        if block.label != "CERTIFICATE" {
            return Err(format!(
                "only CERTIFICATE PEM blocks are allowed, found {:?}",
                block.label
            ));
        }
        first.get_or_insert(
            block
                .parse_x509()
                .map_err(|error| error.to_string())?
                .validity()
                .not_after
                .timestamp(),
        );
    }
    first.ok_or_else(|| "must contain at least one CERTIFICATE PEM block".to_owned())
}
