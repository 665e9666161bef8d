//! The path of a request, read so that the gateway and a backend cannot disagree on which resource
//! it names.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

/// What RFC 3986 does not allow in a path.
const NOT_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
const NOT_IN_QUERY: &AsciiSet = &NOT_IN_PATH.add(b'&').add(b'=').add(b'+');

#[derive(Debug, PartialEq, Eq)]
pub struct Path<'a> {
    /// What the backend gets: the client's path with `.` and `..` resolved.
    pub sent: Cow<'a, str>,
    /// What rules see: the same, decoded and without repeated slashes.
    pub matched: Cow<'a, str>,
}

impl Path<'_> {
    /// None for a path that backends read differently: one with a NUL, or with `..` beside an
    /// encoded slash, a backslash or `;`.
    pub fn read(raw: &str) -> Option<Path<'_>> {
        if !raw.starts_with('/') {
            return None;
        }
        if !raw.contains(['%', '\\']) && !raw.contains("//") && !raw.contains("/.") {
            return Some(Path {
                sent: raw.into(),
                matched: raw.into(),
            });
        }
        let sent = resolve_dots(raw);
        let matched = decode(&sent);
        (!matched.contains('\0') && !has_dots(&matched)).then(|| Path {
            sent: sent.into(),
            matched: matched.into(),
        })
    }
}

/// RFC 3986, section 5.2.4.
fn resolve_dots(raw: &str) -> String {
    let (mut kept, mut ends_in_dots) = (Vec::new(), false);
    for segment in raw.split('/').skip(1) {
        ends_in_dots = true;
        match &*percent_decode_str(segment).decode_utf8_lossy() {
            "." => {}
            ".." => drop(kept.pop()),
            _ => {
                kept.push(segment);
                ends_in_dots = false;
            }
        }
    }
    kept.extend(ends_in_dots.then_some(""));
    format!("/{}", kept.join("/"))
}

/// Decoded and without repeated slashes. A path need not be UTF-8, and what is sent on must keep
/// its bytes.
pub(crate) fn bytes(path: &str) -> Vec<u8> {
    let mut decoded = Vec::from_iter(percent_decode_str(path));
    decoded.dedup_by(|one, other| *one == b'/' && *other == b'/');
    decoded
}

pub(crate) fn decode(path: &str) -> String {
    String::from_utf8(bytes(path))
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

fn has_dots(decoded: &str) -> bool {
    decoded
        .split(['/', '\\'])
        .any(|segment| matches!(segment.split(';').next(), Some("." | "..")))
}

/// Whether a path that a rewrite has put together could leave its directory.
pub(crate) fn climbs(encoded: &str) -> bool {
    has_dots(&decode(encoded))
}

pub(crate) fn encode(decoded: &[u8], in_query: bool) -> String {
    percent_encode(decoded, if in_query { NOT_IN_QUERY } else { NOT_IN_PATH }).to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rules_see_what_a_backend_would_serve() {
        for (raw, sent, matched) in [
            ("/a/b", "/a/b", "/a/b"),
            ("/public/../admin", "/admin", "/admin"),
            ("/public/%2e%2E/admin/.", "/admin/", "/admin/"),
            ("/../..", "/", "/"),
            ("//admin", "//admin", "/admin"),
            ("/%61dmin%2Fx", "/%61dmin%2Fx", "/admin/x"),
            ("/.well-known/x", "/.well-known/x", "/.well-known/x"),
        ] {
            assert_eq!(
                Path::read(raw),
                Some(Path {
                    sent: sent.into(),
                    matched: matched.into()
                }),
                "{raw}"
            );
        }
        for raw in [
            "*",
            "/a/..%2fb",
            "/a%2f..%2fb",
            "/a/..;x/b",
            "/a\\..\\b",
            "/a/%2e%2e%5cb",
            "/a%00",
        ] {
            assert_eq!(Path::read(raw), None, "{raw}");
        }
    }

    proptest! {
        #[test]
        fn what_is_sent_reads_the_same_again(raw in r"/(/|\.|\.\.|%2e|%2F|%5c|%|;|a|é){0,12}") {
            if let Some(path) = Path::read(&raw) {
                prop_assert!(!has_dots(&path.matched) && !path.matched.contains("//"));
                let again = Path::read(&path.sent);
                prop_assert_eq!(again.as_ref(), Some(&path));
            }
        }
    }
}
