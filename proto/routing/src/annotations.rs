//! The annotations of ingress-nginx that are understood. Each other one is
//! [reported](crate::unsupported), and none becomes configuration text.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderName, HeaderValue, StatusCode};

use crate::annotation_reader::Reader;
use crate::meta::Problem;
use crate::middleware::{COMPRESS, Canary, Middleware};
use crate::rule::{BasicAuth, Cookie, Edit, Protocol, Redirect, Rewrite, Settings, Timeouts};
use crate::snippets::{self, Context};
use crate::unsupported::{self, NGINX};

/// Charts write an empty value for what is not set. For these it is a mistake.
const NEVER_EMPTY: [&str; 6] = [
    "auth-type",
    "auth-secret",
    "auth-secret-type",
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
];
/// Sizes of nginx's buffers and pools, which the gateway does not have.
const TUNING: [&str; 8] = [
    "client-body-buffer-size",
    "proxy-buffer-size",
    "proxy-buffers-number",
    "proxy-busy-buffers-size",
    "proxy-max-temp-file-size",
    "auth-keepalive",
    "auth-keepalive-requests",
    "auth-keepalive-timeout",
];

#[derive(Default)]
pub(crate) struct Annotations {
    pub settings: Settings,
    pub protocol: Option<Protocol>,
    pub middleware: Middleware,
    pub use_regex: bool,
    /// As it is written, also if it is wrong.
    pub rewrite_target: Option<String>,
    pub passthrough: bool,
    pub canary: Option<Canary>,
    /// The other Ingresses of its hosts are closed too.
    pub closes_hosts: bool,
    pub has_foreign_paths: bool,
    /// The priority of the Ingress's router in Traefik.
    pub priority: Option<usize>,
    /// None redirects the hosts that have a certificate.
    pub https_redirect: Option<bool>,
}

impl Reader<'_> {
    fn redirect(&mut self, name: &str, default: StatusCode) -> Option<Redirect> {
        let code = self.take(&format!("{name}-code"), "a code from 300 to 308", |text| {
            text.parse::<StatusCode>()
                .ok()
                .filter(|code| (300..=308).contains(&code.as_u16()))
        });
        let url = self.take(name, "a URL with no variable but $request_uri", |url| {
            let plain = url.replace("$request_uri", "/");
            let is_url = plain.starts_with('/')
                || plain.starts_with("http://")
                || plain.starts_with("https://");
            (is_url && is_plain(&plain)).then(|| url.to_owned())
        })?;
        Some(Redirect::To {
            code: code.unwrap_or(default),
            url,
        })
    }

    fn basic_auth(&mut self, namespace: &str) -> Option<BasicAuth> {
        self.one_of("auth-type", &["basic"])?;
        self.one_of("auth-secret-type", &["auth-file"]);
        let challenge = self.take("auth-realm", "text without quotes", |realm| {
            HeaderValue::try_from(format!("Basic realm=\"{realm}\""))
                .ok()
                .filter(|_| !realm.contains(['"', '\\']))
        });
        self.left.entry("auth-secret").or_default();
        let secret = self.secret("auth-secret", namespace)?;
        Some(BasicAuth {
            secret,
            challenge: challenge.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")),
        })
    }

    fn affinity(&mut self) -> Option<Cookie> {
        self.one_of("affinity", &["cookie"])?;
        self.one_of("affinity-mode", &["persistent"]);
        let name = self.take("session-cookie-name", "a cookie's name", |name| {
            HeaderName::try_from(name).is_ok().then(|| name.to_owned())
        });
        let path = self.take("session-cookie-path", "a path", |path| {
            (path.starts_with('/') && is_plain(path) && !path.contains(';'))
                .then(|| path.to_owned())
        });
        let mut attributes = format!("; Path={}; HttpOnly", path.as_deref().unwrap_or("/"));
        if let Some(age) = self
            .seconds("session-cookie-max-age")
            .or(self.seconds("session-cookie-expires"))
        {
            attributes += &format!("; Max-Age={}", age.as_secs());
        }
        if let Some(same_site) = self.one_of("session-cookie-samesite", &["None", "Lax", "Strict"])
        {
            attributes += &format!("; SameSite={same_site}");
        }
        if self.flag("session-cookie-secure") == Some(true) {
            attributes += "; Secure";
        }
        Some(Cookie {
            name: name.unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
            attributes,
        })
    }
}

/// Visible ASCII without variables.
fn is_plain(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_graphic() && byte != b'$')
}

fn path_value(text: &str) -> Option<HeaderValue> {
    HeaderValue::try_from(text)
        .ok()
        .filter(|_| text.starts_with('/') && is_plain(text))
}

fn template(text: &str) -> Option<Rewrite> {
    let has_only_groups = text
        .split('$')
        .skip(1)
        .all(|rest| rest.starts_with(|first| matches!(first, '1'..='9')));
    let is_path =
        text.starts_with(['/', '$']) && PathAndQuery::try_from(format!("/{text}")).is_ok();
    (has_only_groups && is_path).then(|| Rewrite::Template(text.to_owned()))
}

/// As nginx writes sizes: `512`, `100k`, `8m`, `1g`.
fn size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift = ["", "k", "m", "g"]
        .iter()
        .position(|unit| unit.eq_ignore_ascii_case(&text[digits.len()..]))?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * shift))
}

fn protocol(text: &str) -> Option<Protocol> {
    let index = ["HTTP", "HTTPS", "GRPC", "GRPCS"]
        .iter()
        .position(|name| name.eq_ignore_ascii_case(text))?;
    Some(Protocol {
        http2: index >= 2,
        tls: index % 2 == 1,
    })
}

/// None if none has an effect.
pub(crate) fn read(
    namespace: &str,
    all: &BTreeMap<String, String>,
    problems: &mut Vec<Problem>,
) -> Option<Annotations> {
    let ours = all
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(NGINX)?, value.trim())));
    let mut reader = Reader {
        left: ours.collect(),
        problems,
        closed: false,
        closes_hosts: false,
    };
    reader.left.retain(|name, value| {
        (!value.is_empty() || NEVER_EMPTY.contains(name)) && !TUNING.contains(name)
    });
    let has_none = reader.left.is_empty();
    let rewrite_target = reader
        .left
        .get("rewrite-target")
        .map(|target| (*target).to_owned());
    let protocol = reader.take("backend-protocol", "HTTP, HTTPS, GRPC or GRPCS", protocol);
    let default = if protocol.is_some_and(|it| it.http2) {
        Timeouts::long()
    } else {
        Timeouts::default()
    };
    let read_timeout = reader.seconds("proxy-read-timeout");
    let mut settings = Settings {
        allowed: reader
            .ranges("allowlist-source-range")
            .or(reader.ranges("whitelist-source-range")),
        denied: reader.ranges("denylist-source-range").unwrap_or_default(),
        basic_auth: reader.basic_auth(namespace),
        app_root: reader
            .take("app-root", "a path", path_value)
            .filter(|root| root != "/"),
        max_body_bytes: reader
            .take("proxy-body-size", "a size such as 8m", size)
            .filter(|size| *size > 0),
        timeouts: Timeouts {
            connect: reader
                .seconds("proxy-connect-timeout")
                .unwrap_or(default.connect),
            send: reader.seconds("proxy-send-timeout").unwrap_or(default.send),
            response: read_timeout.unwrap_or(default.response),
            idle: read_timeout.unwrap_or(default.idle),
            total: None,
        },
        affinity: reader.affinity(),
        ..Settings::default()
    };
    let filters = &mut settings.filters;
    let temporal = reader.redirect("temporal-redirect", StatusCode::FOUND);
    filters.redirect =
        temporal.or(reader.redirect("permanent-redirect", StatusCode::MOVED_PERMANENTLY));
    filters.path = reader.take(
        "rewrite-target",
        "a path with no variables but $1 to $9",
        template,
    );
    // The snippets stay among the annotations that are left, and what is not carried out of them is
    // reported with those.
    let [mut location, server] = [
        ("configuration-snippet", Context::Location),
        ("server-snippet", Context::Server),
    ]
    .map(|(name, context)| {
        reader
            .left
            .get(name)
            .map(|text| snippets::read(text, context))
            .unwrap_or_default()
    });
    filters.response = location.response_edits;
    if reader
        .left
        .get("upstream-vhost")
        .is_some_and(|host| host.contains('$'))
    {
        let host = reader.take(
            "upstream-vhost",
            "no unknown variable",
            snippets::header_value,
        );
        location
            .snippet
            .request_headers
            .extend(host.map(|host| (http::header::HOST, host)));
    }
    filters.host = reader.take("upstream-vhost", "a host name", |host| {
        HeaderValue::try_from(host)
            .ok()
            .filter(|_| host.parse::<Authority>().is_ok())
    });
    let prefix = reader.take("x-forwarded-prefix", "a path", path_value);
    filters.request.extend(
        prefix.map(|prefix| Edit::Set(HeaderName::from_static("x-forwarded-prefix"), prefix)),
    );

    // Paths that were meant as regular expressions must not be left to other rules because of a
    // mistake here.
    let use_regex = reader.has("use-regex") && reader.flag("use-regex") != Some(false);
    let passthrough = reader.flag("ssl-passthrough") == Some(true);
    let canary = Canary::read(&mut reader);
    let compresses = all
        .get(COMPRESS)
        .is_some_and(|value| value.trim() == "true");
    let [snippet, server_snippet] =
        [location.snippet, server.snippet].map(|it| (!it.is_empty()).then(|| Arc::new(it)));
    let middleware = Middleware {
        compresses,
        snippet,
        server_snippet,
        ..Middleware::read(&mut reader, namespace)
    };
    if middleware.sign_on.is_some() {
        // The Ingress's own sign-on takes the place of that of ingress-nginx's ConfigMap.
        reader.flag("enable-global-auth");
    }
    let never = reader.flag("ssl-redirect").filter(|redirects| !redirects);
    let https_redirect = reader
        .flag("force-ssl-redirect")
        .filter(|forced| *forced)
        .or(never);
    // This is what the gateway always does.
    reader.one_of("proxy-buffering", &["off"]);
    reader.one_of("proxy-http-version", &["1.1"]);
    reader.one_of("preserve-trailing-slash", &["true"]);
    let rest = unsupported::check(all.iter(), Some(&reader.left));
    settings.closed = reader.closed || rest.closes;
    let (https_redirect, closes_hosts) = (
        https_redirect.or(rest.needs_https.then_some(true)),
        reader.closes_hosts || rest.closes_hosts,
    );
    reader.problems.extend(rest.problems);
    let matters = !has_none || rest.closes || rest.needs_https || compresses;
    matters.then_some(Annotations {
        settings,
        protocol,
        middleware,
        use_regex,
        rewrite_target,
        passthrough,
        canary,
        closes_hosts,
        has_foreign_paths: rest.has_foreign_paths,
        priority: all
            .get("traefik.ingress.kubernetes.io/router.priority")
            .and_then(|text| text.trim().parse().ok()),
        https_redirect,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(pairs: &[(&str, &str)]) -> (Settings, Vec<&'static str>) {
        let all = pairs
            .iter()
            .map(|(name, value)| (format!("{NGINX}{name}"), (*value).to_owned()))
            .collect();
        let mut problems = Vec::new();
        let settings = read("shop", &all, &mut problems)
            .expect("there are some")
            .settings;
        (
            settings,
            problems.iter().map(|problem| problem.reason).collect(),
        )
    }

    #[test]
    fn a_protection_that_cannot_be_given_closes_the_ingress() {
        for pairs in [
            &[("whitelist-source-range", "10.0.0.0/8,oops")][..],
            &[("auth-url", "auth:9091")],
            &[
                ("auth-url", "http://auth"),
                ("auth-snippet", "if ($arg_a) { return 401; }"),
            ],
            &[
                ("auth-url", "http://auth"),
                ("auth-proxy-set-headers", "groups"),
            ],
            &[
                ("auth-url", "http://auth"),
                ("auth-response-headers", "Remote User"),
            ],
            &[("auth-tls-secret", "other/ca")],
            &[("auth-tls-verify-client", "on")],
            &[("auth-tls-secret", "ca"), ("auth-tls-match-cn", "(")],
            &[
                ("auth-tls-secret", "ca"),
                ("auth-tls-match-cn", "CN=ann"),
                ("auth-tls-verify-client", "off"),
            ],
            &[("upstream-vhost", "$tenant.test")],
            &[("auth-type", "digest"), ("auth-secret", "users")],
            &[("auth-type", "basic")],
            &[("auth-type", "basic"), ("auth-secret", "other/users")],
        ] {
            assert!(of(pairs).0.closed, "{pairs:?}");
        }
        let (settings, reasons) = of(&[
            ("server-snippet", "gzip on;"),
            ("proxy-body-size", "8M"),
            ("app-root", "/a\r\nb: c"),
        ]);
        assert_eq!(
            (settings.closed, settings.max_body_bytes),
            (false, Some(8 << 20))
        );
        assert_eq!(reasons, ["InvalidAnnotation", "UnsupportedAnnotation"]);
    }

    proptest! {
        #[test]
        fn any_value_is_used_or_reported(value in "(/|\\$|1|9{20}|m|é|\n|;|http://){0,6}") {
            let (settings, reasons) = of(&[("rewrite-target", &value), ("permanent-redirect", &value), ("x-forwarded-prefix", &value), ("use-regex", "true")]);
            let used = [settings.filters.path.is_some(), settings.filters.redirect.is_some(), !settings.filters.request.is_empty()];
            prop_assert_eq!(used.into_iter().filter(|used| *used).count() + reasons.len(), if value.trim().is_empty() { 0 } else { 3 });
            prop_assert!(size(&value).is_none() || value.starts_with(char::is_numeric));
        }
    }
}
