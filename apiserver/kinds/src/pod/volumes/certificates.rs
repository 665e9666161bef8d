//! The rules of the sources `clusterTrustBundle` and `podCertificate` of a projected volume. Each
//! returns the paths of its files.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, selectors};
use serde_json::Value;

use super::file_path;
use crate::signers;

const KEY_TYPES: [&str; 6] = [
    "RSA3072",
    "RSA4096",
    "ECDSAP256",
    "ECDSAP384",
    "ECDSAP521",
    "ED25519",
];

pub fn trust_bundle<'a>(source: &'a Value, path: &Path, errors: &mut Errors) -> &'a str {
    let (selector, selector_path) = (source.sub("labelSelector"), path.child("labelSelector"));
    match (
        source.sub("name").as_str(),
        source.sub("signerName").as_str(),
    ) {
        (Some(_), Some(_)) => errors.invalid(
            path,
            source.clone(),
            "only one of name and signerName may be used",
        ),
        (None, None) => errors.required(path, "either name or signerName must be specified"),
        (Some(name), None) => {
            let signer = name.rsplit_once(':').map_or("", |(signer, _)| signer);
            for why in signers::check_bundle_name(name, signer) {
                errors.invalid(
                    &path.child("name"),
                    name,
                    format!("not a valid clustertrustbundlename: {why}"),
                );
            }
            if !selector.is_null() {
                errors.invalid(
                    &selector_path,
                    selector.clone(),
                    "labelSelector must be unset if name is specified",
                );
            }
        }
        (None, Some(signer)) => {
            signers::validate_name(signer, &path.child("signerName"), errors);
            selectors::validate(selector, &selector_path, errors);
        }
    }
    file_path(source.text("path"), &path.child("path"), errors);
    source.text("path")
}

pub fn pod_certificate<'a>(source: &'a Value, path: &Path, errors: &mut Errors) -> Vec<&'a str> {
    signers::validate_name(source.text("signerName"), &path.child("signerName"), errors);
    signers::validate_annotations(
        source.sub("userAnnotations"),
        &path.child("userAnnotations"),
        errors,
    );
    if !KEY_TYPES.contains(&source.text("keyType")) {
        errors.not_supported_in_order(&path.child("keyType"), source.text("keyType"), &KEY_TYPES);
    }
    let (shortest, longest) = signers::lifetimes(source.text("signerName")).into_inner();
    if let Some(seconds) = source
        .int("maxExpirationSeconds")
        .filter(|seconds| !(shortest..=longest).contains(seconds))
    {
        let bound = if seconds < shortest {
            format!(">= {shortest}")
        } else {
            format!("<= {longest}")
        };
        let why = format!("if provided, maxExpirationSeconds must be {bound}");
        errors.invalid(&path.child("maxExpirationSeconds"), seconds, why);
    }
    let mut files = Vec::new();
    for field in ["credentialBundlePath", "keyPath", "certificateChainPath"] {
        if source.present(field) {
            file_path(source.text(field), &path.child(field), errors);
            files.push(source.text(field));
        }
    }
    if files.is_empty() {
        errors.required(
            path,
            "specify at least one of credentialBundlePath, keyPath, and certificateChainPath",
        );
    }
    files
}
