//! `auth-url`: another server decides whether a request may pass.

use std::sync::Arc;

use http::uri::Authority;
use http::{HeaderName, Method};

use crate::annotation_reader::Reader;
use crate::meta::comma_separated;
use crate::rule::may_be_edited;
use crate::template::Template;
use crate::{path, snippets};

const MAX_HEADERS: usize = 64;
const URL: &str =
    "an http or https URL whose host is a name, an address or $host, with no unknown variable";

#[derive(Debug)]
pub struct SignOn {
    /// None for the host of the request itself.
    pub server: Option<SignOnServer>,
    /// The path and the query.
    pub target: Template,
    pub method: Method,
    /// Headers that are set, in order, on top of the client's own. An empty value removes its
    /// header.
    pub request_headers: Vec<(HeaderName, Template)>,
    /// The backend gets these from the server's response, and never from the client.
    pub response_headers: Vec<HeaderName>,
    /// Where a client is sent in place of 401.
    pub sign_in: Option<Template>,
    /// Else the client gets the server's cookies only with a success or a redirect.
    pub always_sets_cookie: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SignOnServer {
    /// The server's host, in lower case. An IPv6 address keeps its brackets.
    pub host: Arc<str>,
    pub port: u16,
    pub tls: bool,
}

impl SignOn {
    /// Returns the fixed part of its path, if its requests go to this host.
    pub(crate) fn path_at(&self, host: &str) -> Option<String> {
        let is_there = |server: &SignOnServer| {
            server.host.trim_end_matches('.') == host && [80, 443].contains(&server.port)
        };
        self.target
            .beginning()
            .split('?')
            .next()
            .filter(|_| self.server.as_ref().is_none_or(is_there))
            .map(path::decode)
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<SignOn> {
        let (server, target) = reader.take("auth-url", URL, url)?;
        let method = reader.take("auth-method", "an HTTP method", |text| {
            text.to_ascii_uppercase()
                .parse()
                .ok()
                .filter(|method| method != Method::CONNECT)
        });
        let redirect = reader.take(
            "auth-request-redirect",
            "a URL with no unknown variable",
            Template::parse,
        );
        let usual = [
            ("x-original-url", "$scheme://$http_host$request_uri"),
            ("x-original-method", "$request_method"),
            ("x-original-uri", "$request_uri"),
            ("x-auth-request-redirect", "$request_uri"),
            // Servers take these for the word of a proxy, so a client must not choose them.
            ("x-forwarded-uri", ""),
            ("x-forwarded-method", ""),
            ("x-sent-from", ""),
        ];
        let mut request_headers =
            Vec::from_iter(usual.map(|(name, value)| {
                Some((HeaderName::from_static(name), Template::parse(value)?))
            }));
        request_headers.push(
            redirect.map(|value| (HeaderName::from_static("x-auth-request-redirect"), value)),
        );
        let own = reader.take(
            "auth-snippet",
            "only proxy_set_header directives, with no unknown variable",
            headers,
        );
        reader.take(
            "auth-proxy-set-headers",
            "its headers in auth-snippet, because no ConfigMap is read",
            |_| None::<()>,
        );
        let response_headers = reader.take(
            "auth-response-headers",
            "up to 64 names of headers",
            |list| {
                let names =
                    comma_separated(list).map(|name| name.parse().ok().filter(may_be_edited));
                names
                    .collect::<Option<Vec<_>>>()
                    .filter(|all| all.len() <= MAX_HEADERS)
            },
        );
        let parameter = reader.take(
            "auth-signin-redirect-param",
            "the name of a parameter",
            |name| {
                name.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
                    .then(|| name.to_owned())
            },
        );
        Some(SignOn {
            server,
            target,
            method: method.unwrap_or(Method::GET),
            request_headers: request_headers
                .into_iter()
                .flatten()
                .chain(own.unwrap_or_default())
                .collect(),
            response_headers: response_headers.unwrap_or_default(),
            sign_in: reader.take("auth-signin", "a URL with no unknown variable", |url| {
                sign_in(url, parameter.as_deref().unwrap_or("rd"))
            }),
            always_sets_cookie: reader.flag("auth-always-set-cookie") == Some(true),
        })
    }
}

/// No request can choose the server, because no other variable may stand in the host.
fn url(text: &str) -> Option<(Option<SignOnServer>, Template)> {
    let (scheme, rest) = text.split_once("://")?;
    let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let target = if target.starts_with('/') {
        target.to_owned()
    } else {
        format!("/{target}")
    };
    let target =
        Template::parse(&target).filter(|_| !target.contains([' ', '#', '"', '<', '>', '`']))?;
    if ["$host", "$http_host", "$best_http_host"].contains(&authority) {
        return ["http", "https", "$scheme"]
            .contains(&scheme)
            .then_some((None, target));
    }
    let tls = ["http", "https"]
        .iter()
        .position(|known| known.eq_ignore_ascii_case(scheme))?
        == 1;
    let parsed: Authority = authority
        .parse()
        .ok()
        .filter(|_| !authority.contains(['$', '@']))?;
    let host = parsed.host().to_ascii_lowercase();
    let port = if host.len() == authority.len() {
        [80, 443][usize::from(tls)]
    } else {
        parsed.port_u16()?
    };
    (!host.is_empty() && host.len() <= 254).then(|| {
        (
            Some(SignOnServer {
                host: host.into(),
                port,
                tls,
            }),
            target,
        )
    })
}

fn headers(snippet: &str) -> Option<Vec<(HeaderName, Template)>> {
    let header = |words: Vec<String>| match &words[..] {
        [directive, name, value] if directive == "proxy_set_header" => {
            Some((name.parse().ok()?, snippets::header_value(value)?))
        }
        _ => None,
    };
    let mut all: Vec<(HeaderName, _)> = snippets::directives(snippet)?
        .into_iter()
        .map(header)
        .collect::<Option<_>>()?;
    all.retain(|(name, _)| may_be_edited(name));
    (all.len() <= MAX_HEADERS).then_some(all)
}

/// It says where the client has come from, unless the URL does so itself.
fn sign_in(url: &str, parameter: &str) -> Option<Template> {
    let query = url.split_once('?').map_or("", |(_, query)| query);
    if form_urlencoded::parse(query.as_bytes())
        .any(|(name, value)| name == parameter && !value.is_empty())
    {
        return Template::parse(url);
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    Template::parse(&format!(
        "{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_url_names_one_server_or_the_requests_own_host() {
        let server = |text| {
            url(text).map(|(it, _)| it.map(|it| format!("{} {} {}", it.host, it.port, it.tls)))
        };
        for (text, expected) in [
            (
                "http://Auth.sso.svc.cluster.local:9091/api/verify",
                Some("auth.sso.svc.cluster.local 9091 false"),
            ),
            ("https://auth.test?group=a", Some("auth.test 443 true")),
            ("http://[fd00::1]/", Some("[fd00::1] 80 false")),
            ("https://$host/oauth2/auth", None),
        ] {
            assert_eq!(server(text), Some(expected.map(str::to_owned)), "{text}");
        }
        for text in [
            "auth.test",
            "ftp://a/",
            "http://a.$host/",
            "http://$http_x/",
            "http://a@b/",
            "http://a:99999/",
            "http:///",
        ] {
            assert_eq!(server(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_variable_gets_into_a_server(text in r"(http://)?(\$|host|a|\.|:|8|/|\?|@|\[|\]|é){0,8}") {
            let server = url(&text).and_then(|(server, _)| server);
            prop_assert!(server.is_none_or(|it| !it.host.contains(['$', '@', '/']) && text.contains(&*it.host)));
        }
    }
}
