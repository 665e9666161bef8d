//! Text with nginx's variables in it, as snippets and the annotations for sign-on have it.

use std::net::IpAddr;

use http::request::Parts;
use http::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::path;
use crate::rule::{Port, Rule};

const MAX_PIECES: usize = 64;
const MAX_EXPANDED_LENGTH: usize = 64 << 10;
/// All but the unreserved characters of RFC 3986.
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

#[derive(Debug, Default, PartialEq)]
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
    User,
    /// An index into [`Variables::certificate`].
    Certificate(usize),
    Namespace,
    Ingress,
    Service,
    ServicePort,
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
    pub rule: &'a Rule,
    /// The name of the user whose password the gateway has checked. It is empty for any other
    /// client.
    pub user: &'a str,
    /// The outcome of checking the client's certificate, its subject, its issuer and its PEM, as
    /// far as there are any.
    pub certificate: &'a [HeaderValue],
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
        "proxy_add_x_forwarded_for" => Piece::Header(HeaderName::from_static("x-forwarded-for")),
        "remote_user" => Piece::User,
        "ssl_client_verify" => Piece::Certificate(0),
        "ssl_client_s_dn" => Piece::Certificate(1),
        "ssl_client_i_dn" => Piece::Certificate(2),
        "ssl_client_escaped_cert" => Piece::Certificate(3),
        "namespace" => Piece::Namespace,
        "ingress_name" => Piece::Ingress,
        "service_name" => Piece::Service,
        "service_port" => Piece::ServicePort,
        _ => Piece::Header(name.strip_prefix("http_")?.replace('_', "-").parse().ok()?),
    })
}

impl Template {
    /// None if it has an unknown variable, or a character that no header can have.
    pub(crate) fn parse(text: &str) -> Option<Template> {
        let mut parts = text.split('$');
        let mut pieces = vec![Piece::Text(parts.next()?.into())];
        for part in parts.by_ref().take(MAX_PIECES / 2) {
            let (name, rest) = match part.strip_prefix('{') {
                Some(braced) => braced.split_once('}')?,
                None => part.split_at(
                    part.find(|it: char| !it.is_ascii_alphanumeric() && it != '_')
                        .unwrap_or(part.len()),
                ),
            };
            pieces.extend([variable(name)?, Piece::Text(rest.into())]);
        }
        let is_printable = text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() || byte == b' ');
        (parts.next().is_none() && is_printable).then_some(Template(pieces))
    }

    /// Whether it tells a user or a certificate that the gateway has checked.
    pub(crate) fn identifies_client(&self) -> bool {
        self.0
            .iter()
            .any(|piece| matches!(piece, Piece::User | Piece::Certificate(_)))
    }

    /// Returns the text before its first variable.
    pub(crate) fn beginning(&self) -> &str {
        if let Some(Piece::Text(text)) = self.0.first() {
            text
        } else {
            ""
        }
    }

    /// None if it would be too long.
    pub fn expand(&self, of: &Variables<'_>) -> Option<String> {
        let query = of.request.uri.query();
        let target = || {
            [
                of.path,
                query.map_or("", |_| "?"),
                query.unwrap_or_default(),
            ]
        };
        let backend = of
            .rule
            .backends
            .first()
            .and_then(|backend| backend.target.as_ref());
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(own) => text += own,
                Piece::Scheme => text += if of.https { "https" } else { "http" },
                Piece::Host => text += of.host,
                Piece::Authority => text += of.authority,
                Piece::Method => text += of.request.method.as_str(),
                // A receiver that decides by the path must get one spelling of it, as from nginx.
                Piece::Path => text += &path::encode(&path::bytes(of.path), false),
                Piece::Query => text += target()[2],
                Piece::QuestionMark => text += target()[1],
                Piece::Target => text.extend(target()),
                Piece::EscapedTarget => text.extend(
                    target()
                        .iter()
                        .flat_map(|it| utf8_percent_encode(it, COMPONENT)),
                ),
                Piece::Client => text += &of.client.to_string(),
                Piece::Header(name) => {
                    text.extend(of.request.headers.get(name).and_then(|it| it.to_str().ok()))
                }
                Piece::User => text += of.user,
                Piece::Certificate(index) => {
                    text.extend(of.certificate.get(*index).and_then(|it| it.to_str().ok()))
                }
                Piece::Namespace => text += &of.rule.origin.key.namespace,
                Piece::Ingress => text += &of.rule.origin.key.name,
                Piece::Service => text.extend(backend.map(|it| &*it.service.name)),
                Piece::ServicePort => text.extend(backend.map(|it| match &it.port {
                    Port::Number(number) => number.to_string(),
                    Port::Name(name) => name.to_string(),
                })),
            }
            if text.len() > MAX_EXPANDED_LENGTH {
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
    use crate::meta::{Kind, Origin};
    use crate::rule::Matcher;

    fn expand(template: &str, uri: &str) -> Option<String> {
        let (request, ()) = http::Request::put(uri)
            .header("x-team", "red")
            .body(())
            .expect("valid")
            .into_parts();
        let (host, authority, path, client) = (
            "a.test",
            "A.test:8443",
            request.uri.path(),
            [192, 0, 2, 1].into(),
        );
        let origin = Origin {
            kind: Kind::Ingress,
            key: keelson_client::ObjectKey::new("shop", "web"),
        };
        let (rule, user, certificate) = (
            &Rule::without_backend(origin.into(), Matcher::rest()),
            "ann",
            &[],
        );
        Template::parse(template)?.expand(&Variables {
            https: true,
            host,
            authority,
            path,
            client,
            request: &request,
            rule,
            user,
            certificate,
        })
    }

    #[test]
    fn variables_mean_what_they_do_in_nginx() {
        for (template, expected) in [
            (
                "$scheme://$http_host$request_uri",
                Some("https://A.test:8443/a%20b?c=d&e"),
            ),
            (
                "https://$host/start?rd=$escaped_request_uri",
                Some("https://a.test/start?rd=%2Fa%2520b%3Fc%3Dd%26e"),
            ),
            (
                "${request_method}S $uri$is_args$args",
                Some("PUTS /a%20b?c=d&e"),
            ),
            (
                "$remote_addr,$http_x_team,$http_none",
                Some("192.0.2.1,red,"),
            ),
            (
                "$remote_user@$ingress_name.$namespace$ssl_client_s_dn",
                Some("ann@web.shop"),
            ),
            ("$hostname", None),
            ("a\nb", None),
        ] {
            assert_eq!(
                expand(template, "/a%20b?c=d&e").as_deref(),
                expected,
                "{template}"
            );
        }
        assert_eq!(expand("$uri", "//%61dmin%3f").as_deref(), Some("/admin%3F"));
        assert_eq!(expand(&"$uri".repeat(30), &"/a".repeat(2000)), None);
    }

    proptest! {
        #[test]
        fn what_is_accepted_expands_to_a_headers_value(text in r"(\$|\{|\}|host|http_|uri|é|/|\r| ){0,10}") {
            prop_assert!(expand(&text, "/a?b").is_none_or(|it| !it.contains('$') && http::HeaderValue::try_from(it).is_ok()));
        }
    }
}
