//! Names, in the forms in which rules here ask for them. The rules themselves are
//! `keelson_objects::names`.
//!
//! `prefix` says that the name is a prefix to which a suffix will be added.

pub use keelson_objects::names::{
    config_map_key, dns1123_label, dns1123_subdomain, env_var_name, http_header_name, label_value,
    path_segment, percent, port_name, port_number, qualified_name,
};

use serde_json::Value;

use super::{Errors, Path};
use crate::fields::Fields;

pub fn subdomain(name: &str, prefix: bool) -> Vec<String> {
    validate(dns1123_subdomain, name, prefix)
}

pub fn label(name: &str, prefix: bool) -> Vec<String> {
    validate(dns1123_label, name, prefix)
}

fn validate(rule: fn(&str) -> Vec<String>, name: &str, prefix: bool) -> Vec<String> {
    if prefix {
        keelson_objects::names::generated(rule, name)
    } else {
        rule(name)
    }
}

/// A subdomain whose labels may also hold underscores, as DNS search paths do (KEP-4427).
pub fn subdomain_with_underscore(name: &str) -> Vec<String> {
    let plain = name.replace('_', "a");
    if dns1123_subdomain(&plain).is_empty() {
        return Vec::new();
    }
    let mut messages = Vec::new();
    if name.len() > 253 {
        messages.push("must be no more than 253 characters".to_owned());
    }
    if plain.len() <= 253 || messages.is_empty() {
        messages.push(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')"
                .to_owned(),
        );
    }
    messages
}

/// User and group ids.
pub fn id(id: i64) -> Vec<String> {
    if (0..=i64::from(i32::MAX)).contains(&id) {
        Vec::new()
    } else {
        vec![format!("must be between 0 and {}, inclusive", i32::MAX)]
    }
}

/// The name of a controller that is not ours: `acme.io/foo`.
pub fn domain_prefixed_path(value: &str, path: &Path, errors: &mut Errors) {
    const PATH: &str = "[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+";
    if value.is_empty() {
        errors.required(path, "");
        return;
    }
    let Some((host, rest)) = value
        .split_once('/')
        .filter(|(host, rest)| !host.is_empty() && !rest.is_empty())
    else {
        errors.invalid(
            path,
            value,
            "must be a domain-prefixed path (such as \"acme.io/foo\")",
        );
        return;
    };
    errors.messages(path, host, dns1123_subdomain(host));
    let is_allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    if !rest.bytes().all(is_allowed) {
        errors.invalid(
            path,
            rest,
            keelson_objects::names::pattern_text("Invalid path", PATH, &[]),
        );
    }
}

/// A field of `holder` that has to be a name by this rule.
pub fn required(
    holder: &Value,
    field: &str,
    rule: fn(&str) -> Vec<String>,
    path: &Path,
    errors: &mut Errors,
) {
    match holder.text(field) {
        "" => errors.required(&path.child(field), ""),
        name => errors.messages(&path.child(field), name, rule(name)),
    }
}

/// The name of a storage driver, which may have capitals.
pub fn csi_driver(name: &str, path: &Path, errors: &mut Errors) {
    const MAX_LENGTH: usize = 63;
    if name.is_empty() {
        errors.required(path, "");
    }
    if name.len() > MAX_LENGTH {
        errors.too_long(path, MAX_LENGTH);
    }
    errors.messages(path, name, dns1123_subdomain(&name.to_lowercase()));
}

pub fn wildcard_subdomain(value: &str) -> Vec<String> {
    const RULE: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character";
    const PATTERN: &str = "\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
    match value.strip_prefix("*.") {
        Some(rest) if dns1123_subdomain(rest).is_empty() => Vec::new(),
        _ => vec![keelson_objects::names::pattern_text(
            RULE,
            PATTERN,
            &["*.example.com"],
        )],
    }
}
