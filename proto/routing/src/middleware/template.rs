//! Text with nginx's variables in it, as the annotations for sign-on have it.

use std::net::IpAddr;

use http::HeaderName;
use http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const MOST_PIECES: usize = 64;
const LONGEST_EXPANDED: usize = 64 << 10;
/// All but the unreserved characters of RFC 3986.
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, PartialEq)]
pub struct Template(Vec<Piece>);

#[derive(Debug, PartialEq)]
enum Piece {
    Text(Box<str>),
    Scheme,
    Host,
    Authority,
    Method,
    Path,
    Query,
    QuestionMark,
    Target,
    EscapedTarget,
    Client,
    Header(HeaderName),
}

/// What a template may name of a request.
pub struct Variables<'a> {
    pub https: bool,
    pub host: &'a str,
    /// The host and the port, as the client wrote them.
    pub authority: &'a str,
    /// As the backend gets it, so that what is authorized is what is served.
    pub path: &'a str,
    pub client: IpAddr,
    pub request: &'a Parts,
}

fn variable(name: &str) -> Option<Piece> {
    Some(match name {
        "scheme" | "pass_access_scheme" => Piece::Scheme,
        "host" => Piece::Host,
        "http_host" | "best_http_host" => Piece::Authority,
        "request_method" => Piece::Method,
        "uri" => Piece::Path,
        "args" | "query_string" => Piece::Query,
        "is_args" => Piece::QuestionMark,
        "request_uri" => Piece::Target,
        "escaped_request_uri" => Piece::EscapedTarget,
        "remote_addr" => Piece::Client,
        _ => Piece::Header(name.strip_prefix("http_")?.replace('_', "-").parse().ok()?),
    })
}

impl Template {
    /// None if it has an unknown variable, or a character that no header can have.
    pub(crate) fn parse(text: &str) -> Option<Template> {
        let mut parts = text.split('$');
        let mut pieces = vec![Piece::Text(parts.next()?.into())];
        for part in parts.by_ref().take(MOST_PIECES / 2) {
            let (name, rest) = match part.strip_prefix('{') {
                Some(braced) => braced.split_once('}')?,
                None => {
                    part.split_at(part.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(part.len()))
                }
            };
            pieces.extend([variable(name)?, Piece::Text(rest.into())]);
        }
        let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        (parts.next().is_none() && is_printable).then_some(Template(pieces))
    }

    /// None if it would be too long.
    pub fn expand(&self, of: &Variables<'_>) -> Option<String> {
        let query = of.request.uri.query();
        let target = || [of.path, query.map_or("", |_| "?"), query.unwrap_or_default()];
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(own) => text += own,
                Piece::Scheme => text += if of.https { "https" } else { "http" },
                Piece::Host => text += of.host,
                Piece::Authority => text += of.authority,
                Piece::Method => text += of.request.method.as_str(),
                Piece::Path => text += of.path,
                Piece::Query => text += target()[2],
                Piece::QuestionMark => text += target()[1],
                Piece::Target => text.extend(target()),
                Piece::EscapedTarget => text.extend(target().iter().flat_map(|it| utf8_percent_encode(it, COMPONENT))),
                Piece::Client => text += &of.client.to_string(),
                Piece::Header(name) => text.extend(of.request.headers.get(name).and_then(|it| it.to_str().ok())),
            }
            if text.len() > LONGEST_EXPANDED {
                return None;
            }
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn expand(template: &str, uri: &str) -> Option<String> {
        let (request, ()) = http::Request::put(uri).header("x-team", "red").body(()).expect("valid").into_parts();
        let (host, authority, path, client) = ("a.test", "A.test:8443", request.uri.path(), [192, 0, 2, 1].into());
        Template::parse(template)?.expand(&Variables { https: true, host, authority, path, client, request: &request })
    }

    #[test]
    fn variables_mean_what_they_do_in_nginx() {
        for (template, expected) in [
            ("$scheme://$http_host$request_uri", Some("https://A.test:8443/a%20b?c=d&e")),
            ("https://$host/start?rd=$escaped_request_uri", Some("https://a.test/start?rd=%2Fa%2520b%3Fc%3Dd%26e")),
            ("${request_method}S $uri$is_args$args", Some("PUTS /a%20b?c=d&e")),
            ("$remote_addr,$http_x_team,$http_none", Some("192.0.2.1,red,")),
            ("$hostname", None),
            ("a\nb", None),
        ] {
            assert_eq!(expand(template, "/a%20b?c=d&e").as_deref(), expected, "{template}");
        }
        assert_eq!(expand(&"$uri".repeat(30), &"/a".repeat(2000)), None);
    }

    proptest! {
        #[test]
        fn what_is_accepted_expands_to_a_headers_value(text in r"(\$|\{|\}|host|http_|uri|é|/|\r| ){0,10}") {
            prop_assert!(expand(&text, "/a?b").is_none_or(|it| !it.contains('$') && http::HeaderValue::try_from(it).is_ok()));
        }
    }
}
