//! The rules that everything shares which names a signer: requests, ClusterTrustBundles and the
//! sources of projected volumes.

use std::ops::RangeInclusive;

use apiserver_validation::{Errors, Path, meta, names};
use serde_json::Value;

/// A domain, a slash, and a namespace with a name.
const MAX_NAME_LENGTH: usize = 571;
pub const HOUR: i64 = 3600;

pub fn validate_name(name: &str, path: &Path, errors: &mut Errors) {
    match name.split('/').collect::<Vec<_>>()[..] {
        [""] => errors.required(path, ""),
        _ if name.len() > MAX_NAME_LENGTH => errors.too_long(path, MAX_NAME_LENGTH),
        [domain, rest] => {
            let validated = |part: &str, rule: fn(&str) -> Vec<String>| {
                let of_label = |label| {
                    rule(label)
                        .into_iter()
                        .map(move |why| format!("validating label {label:?}: {why}"))
                };
                part.split('.').flat_map(of_label).collect()
            };
            errors.messages(path, domain, validated(domain, names::dns1123_label));
            if !domain.contains('.') {
                errors.invalid(
                    path,
                    domain,
                    "should be a domain with at least two segments separated by dots",
                );
            }
            errors.messages(path, rest, validated(rest, names::dns1123_subdomain));
        }
        _ => errors.invalid(
            path,
            name,
            "must be a fully qualified domain and path of the form 'example.com/signer-name'",
        ),
    }
}

/// Returns what is wrong with the name of a ClusterTrustBundle, which begins with that of its
/// signer if it has one.
pub fn check_bundle_name(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() && name.contains(':') {
        return vec![
            r#"ClusterTrustBundle without signer name must not have ":" in its name"#.to_owned(),
        ];
    }
    let prefix = if signer.is_empty() {
        String::new()
    } else {
        signer.replace('/', ":") + ":"
    };
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}

/// Returns the values that `maxExpirationSeconds` of a pod's certificate may have.
pub fn lifetimes(signer: &str) -> RangeInclusive<i64> {
    let domain = signer.split('/').next().unwrap_or_default();
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") {
        1
    } else {
        91
    };
    HOUR..=days * 24 * HOUR
}

/// Validates the annotations that a pod passes to its signer. Each key needs a domain.
pub fn validate_annotations(annotations: &Value, path: &Path, errors: &mut Errors) {
    meta::annotations(annotations, path, errors);
    for (key, _) in annotations
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| !key.contains('/'))
    {
        errors.invalid(
            path,
            key.as_str(),
            r#"must be a domain-prefixed key (such as "acme.io/foo")"#,
        );
    }
}
