//! The host of a URL.

/// As sockets and TLS take it: a URL has an IPv6 address in brackets (RFC 3986, section 3.2.2).
pub fn without_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}
