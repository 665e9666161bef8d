//! What the name of a request's header tells about who may send it.

use std::borrow::Cow;

/// Returns the name with a dash for each sign. CGI, WSGI and PHP read `Remote_User` or
/// `Remote.User` as `Remote-User`.
pub fn canonical(name: &str) -> Cow<'_, str> {
    let is_sign = |byte: u8| !byte.is_ascii_alphanumeric() && byte != b'-';
    if name.bytes().any(is_sign) {
        name.replace(|it: char| !it.is_ascii_alphanumeric(), "-")
            .into()
    } else {
        name.into()
    }
}

/// Whether the gateway itself decides on this header for every request.
pub fn is_set_by_gateway(name: &str) -> bool {
    matches!(name, "host" | "x-real-ip" | "x-scheme")
        || matches!(
            name.strip_prefix("x-forwarded-"),
            Some("for" | "proto" | "host" | "port")
        )
        || matches!(
            name.strip_prefix("ssl-client-"),
            Some("verify" | "subject-dn" | "issuer-dn" | "cert")
        )
}

/// Whether it carries a secret that its receiver checks. Clients bring these themselves, as to an
/// API beside a sign-on.
pub fn is_credential(name: &str) -> bool {
    matches!(
        name.rsplit('-').next(),
        Some("authorization" | "cookie" | "token" | "key" | "apikey")
    )
}
