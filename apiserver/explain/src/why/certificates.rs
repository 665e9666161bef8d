//! Certificates of an Ingress that the gateway serves, and clients reject.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use super::finding::Cause;
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{Ref, SECRETS, duration, listed};

/// The end of the first certificate in seconds since the epoch, and its names.
fn read(secret: &Value) -> Option<(i64, Vec<String>)> {
    let (_, pem) = parse_x509_pem(&STANDARD.decode(secret.sub("data").text("tls.crt")).ok()?).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let names = certificate.subject_alternative_name().ok()?.into_iter().flat_map(|it| &it.value.general_names);
    let names = names
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Some(name.to_ascii_lowercase()) } else { None });
    Some((certificate.validity().not_after.timestamp(), names.collect()))
}

/// A wildcard stands for one label.
fn covers(name: &str, host: &str) -> bool {
    name == host
        || name.strip_prefix("*.").is_some_and(|parent| host.split_once('.').is_some_and(|(_, own)| own == parent))
}

pub fn of_ingress(inquiry: &Inquiry, ingress: &Value) -> Vec<Cause> {
    let (this, spec, mut causes) = (Ref::of(ingress), ingress.sub("spec"), Vec::new());
    let served: Vec<&str> = spec.items("rules").iter().map(|rule| rule.text("host")).collect();
    for tls in spec.items("tls") {
        let Some(secret) = inquiry.get(SECRETS, &this.namespace, tls.text("secretName")).found() else { continue };
        let Some((end, names)) = read(&secret) else { continue };
        let (secret, overdue) = (Ref::of(&secret), inquiry.now.as_second() - end);
        let is_unserved =
            |host: &&str| !served.iter().any(|own| own.is_empty() || covers(host, own) || covers(own, host));
        let cause = if overdue > 0 {
            let message = format!("the certificate in {secret} of {this} expired {} ago", duration(overdue));
            Cause::new("CertificateExpired", secret, message, "put a new one into the Secret, or have ACME issue it")
        } else if let Some(host) = tls.strings("hosts").find(|host| !names.iter().any(|name| covers(name, host))) {
            let names = if names.is_empty() {
                "it has no subjectAltName".to_owned()
            } else {
                format!("it is for {}", listed(names))
            };
            let message = format!("the certificate in {secret} of {this} is not valid for {host}: {names}");
            Cause::new(
                "CertificateMismatch",
                secret,
                message,
                "use a certificate with that host among its subjectAltNames",
            )
        } else if let Some(host) = tls
            .strings("hosts")
            .find(is_unserved)
            .filter(|_| !served.is_empty() && tls.strings("hosts").all(|it| is_unserved(&it)))
        {
            let message = format!(
                "spec.tls of {this} names {host}, and its rules only {}, which that certificate does not serve",
                listed(&served)
            );
            Cause::new("CertificateMismatch", this.clone(), message, "name the same hosts in spec.tls and spec.rules")
                .advisory(true)
        } else {
            continue;
        };
        causes.push(cause);
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label() {
        assert_eq!(
            ["a.shop.test", "shop.test", "a.b.shop.test"].map(|host| covers("*.shop.test", host)),
            [true, false, false]
        );
    }
}
