//! The annotations of ingress-nginx that are understood. Each other one is reported, and none becomes configuration text.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderName, HeaderValue, StatusCode};
use ipnet::IpNet;
use keelson_client::ObjectKey;

use crate::meta::{Problem, comma_separated};
use crate::rule::{BasicAuth, Cookie, Edit, Protocol, Redirect, Rewrite, Settings, Timeouts};

const PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// An Ingress with one of these is not served if it cannot be honoured: its backend may rely on it.
const PROTECTIONS: [&str; 8] = [
    "auth-type",
    "auth-secret",
    "auth-secret-type",
    "auth-url",
    "auth-tls-secret",
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
];
const MOST_RANGES: usize = 1000;

#[derive(Default)]
pub(crate) struct Annotations {
    pub settings: Settings,
    pub protocol: Option<Protocol>,
    pub use_regex: bool,
    pub passthrough: bool,
    pub canary: bool,
    /// None redirects the hosts that have a certificate.
    pub https_redirect: Option<bool>,
}

/// Takes annotations away as they are read, so that the unknown ones remain.
struct Reader<'a> {
    left: BTreeMap<&'a str, &'a str>,
    problems: &'a mut Vec<Problem>,
    closed: bool,
}

impl Reader<'_> {
    fn take<T>(&mut self, name: &str, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(self.left.remove(name)?);
        if parsed.is_none() {
            self.report("InvalidAnnotation", name, &format!("is invalid: expected {expected}"));
        }
        parsed
    }

    fn report(&mut self, reason: &'static str, name: &str, what: &str) {
        let protects = PROTECTIONS.contains(&name);
        self.closed |= protects;
        let effect = if protects { "All requests get 503 until that is corrected" } else { "It is ignored" };
        self.problems.push(Problem::new(reason, format!("The annotation {PREFIX}{name} {what}. {effect}")));
    }

    fn flag(&mut self, name: &str) -> Option<bool> {
        self.take(name, "true or false", |text| text.to_ascii_lowercase().parse().ok())
    }

    fn seconds(&mut self, name: &str) -> Option<Duration> {
        let parse = |text: &str| text.trim_end_matches('s').parse::<u32>().ok().filter(|seconds| *seconds > 0);
        self.take(name, "a number of seconds", parse).map(|seconds| Duration::from_secs(seconds.into()))
    }

    fn ranges(&mut self, name: &str) -> Option<Vec<IpNet>> {
        let range = |text: &str| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        self.take(name, "up to 1,000 addresses or CIDR ranges, separated by commas", |list| {
            comma_separated(list).map(range).collect::<Option<Vec<_>>>().filter(|all| all.len() <= MOST_RANGES)
        })
    }

    fn redirect(&mut self, name: &str, default: StatusCode) -> Option<Redirect> {
        let code = self.take(&format!("{name}-code"), "a code from 300 to 308", |text| {
            text.parse::<StatusCode>().ok().filter(|code| (300..=308).contains(&code.as_u16()))
        });
        let url = self.take(name, "a URL with no variable but $request_uri", |url| {
            let plain = url.replace("$request_uri", "/");
            let is_url = plain.starts_with('/') || plain.starts_with("http://") || plain.starts_with("https://");
            (is_url && is_plain(&plain)).then(|| url.to_owned())
        })?;
        Some(Redirect::To { code: code.unwrap_or(default), url })
    }

    fn basic_auth(&mut self, namespace: &str) -> Option<BasicAuth> {
        self.take("auth-type", "basic", |text| (text == "basic").then_some(()))?;
        self.take("auth-secret-type", "auth-file", |text| (text == "auth-file").then_some(()));
        let challenge = self.take("auth-realm", "text without quotes", |realm| {
            HeaderValue::try_from(format!("Basic realm=\"{realm}\"")).ok().filter(|_| !realm.contains(['"', '\\']))
        });
        self.left.entry("auth-secret").or_default();
        let secret = self.take("auth-secret", "the name of a Secret in the Ingress's namespace", |name| {
            let (owner, name) = name.split_once('/').unwrap_or((namespace, name));
            (owner == namespace && !name.is_empty()).then(|| ObjectKey::new(namespace, name))
        })?;
        Some(BasicAuth { secret, challenge: challenge.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")) })
    }

    fn affinity(&mut self) -> Option<Cookie> {
        self.take("affinity", "cookie", |text| (text == "cookie").then_some(()))?;
        self.take("affinity-mode", "persistent", |text| (text == "persistent").then_some(()));
        let name = self.take("session-cookie-name", "a cookie's name", |name| {
            HeaderName::try_from(name).is_ok().then(|| name.to_owned())
        });
        let path = self.take("session-cookie-path", "a path", |path| {
            (path.starts_with('/') && is_plain(path) && !path.contains(';')).then(|| path.to_owned())
        });
        let mut attributes = format!("; Path={}; HttpOnly", path.as_deref().unwrap_or("/"));
        if let Some(age) = self.seconds("session-cookie-max-age").or(self.seconds("session-cookie-expires")) {
            attributes += &format!("; Max-Age={}", age.as_secs());
        }
        let same_site = |text: &str| ["None", "Lax", "Strict"].into_iter().find(|known| *known == text);
        if let Some(same_site) = self.take("session-cookie-samesite", "None, Lax or Strict", same_site) {
            attributes += &format!("; SameSite={same_site}");
        }
        if self.flag("session-cookie-secure") == Some(true) {
            attributes += "; Secure";
        }
        Some(Cookie { name: name.unwrap_or_else(|| "INGRESSCOOKIE".to_owned()), attributes })
    }
}

/// Visible ASCII without variables.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'$')
}

fn path_value(text: &str) -> Option<HeaderValue> {
    HeaderValue::try_from(text).ok().filter(|_| text.starts_with('/') && is_plain(text))
}

fn template(text: &str) -> Option<Rewrite> {
    let has_only_groups = text.split('$').skip(1).all(|rest| rest.starts_with(|first| matches!(first, '1'..='9')));
    let is_path = text.starts_with(['/', '$']) && PathAndQuery::try_from(format!("/{text}")).is_ok();
    (has_only_groups && is_path).then(|| Rewrite::Template(text.to_owned()))
}

/// As nginx writes sizes: `512`, `100k`, `8m`, `1g`.
fn size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift = ["", "k", "m", "g"].iter().position(|unit| unit.eq_ignore_ascii_case(&text[digits.len()..]))?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * shift))
}

fn protocol(text: &str) -> Option<Protocol> {
    let index = ["HTTP", "HTTPS", "GRPC", "GRPCS"].iter().position(|name| name.eq_ignore_ascii_case(text))?;
    Some(Protocol { http2: index >= 2, tls: index % 2 == 1 })
}

/// None if there are none.
pub(crate) fn read(
    namespace: &str,
    all: &BTreeMap<String, String>,
    problems: &mut Vec<Problem>,
) -> Option<Annotations> {
    let ours = all.iter().filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, value.trim())));
    let mut reader = Reader { left: ours.collect(), problems, closed: false };
    if reader.left.is_empty() {
        return None;
    }
    let protocol = reader.take("backend-protocol", "HTTP, HTTPS, GRPC or GRPCS", protocol);
    let default = if protocol.is_some_and(|it| it.http2) { Timeouts::long() } else { Timeouts::default() };
    let read_timeout = reader.seconds("proxy-read-timeout");
    let mut settings = Settings {
        allowed: reader.ranges("allowlist-source-range").or(reader.ranges("whitelist-source-range")),
        denied: reader.ranges("denylist-source-range").unwrap_or_default(),
        basic_auth: reader.basic_auth(namespace),
        app_root: reader.take("app-root", "a path", path_value),
        max_body_bytes: reader.take("proxy-body-size", "a size such as 8m", size).filter(|size| *size > 0),
        timeouts: Timeouts {
            connect: reader.seconds("proxy-connect-timeout").unwrap_or(default.connect),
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
    filters.redirect = temporal.or(reader.redirect("permanent-redirect", StatusCode::MOVED_PERMANENTLY));
    filters.path = reader.take("rewrite-target", "a path with no variables but $1 to $9", template);
    filters.host = reader.take("upstream-vhost", "a host name", |host| {
        HeaderValue::try_from(host).ok().filter(|_| is_plain(host) && host.parse::<Authority>().is_ok())
    });
    let prefix = reader.take("x-forwarded-prefix", "a path", path_value);
    filters.request.extend(prefix.map(|prefix| Edit::Set(HeaderName::from_static("x-forwarded-prefix"), prefix)));

    let use_regex = reader.flag("use-regex") == Some(true) || filters.path.is_some();
    let passthrough = reader.flag("ssl-passthrough") == Some(true);
    let canary = reader.flag("canary") == Some(true);
    let never = reader.flag("ssl-redirect").filter(|redirects| !redirects);
    let https_redirect = reader.flag("force-ssl-redirect").filter(|forced| *forced).or(never);
    // Bodies are always streamed, which is what `off` asks for.
    for name in ["proxy-buffering", "proxy-request-buffering"] {
        reader.take(name, "off", |text| (text == "off").then_some(()));
    }
    for name in std::mem::take(&mut reader.left).into_keys() {
        reader.report("UnsupportedAnnotation", name, "is not supported");
    }
    settings.closed = reader.closed;
    Some(Annotations { settings, protocol, use_regex, passthrough, canary, https_redirect })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(pairs: &[(&str, &str)]) -> (Settings, Vec<&'static str>) {
        let all = pairs.iter().map(|(name, value)| (format!("{PREFIX}{name}"), (*value).to_owned())).collect();
        let mut problems = Vec::new();
        let settings = read("shop", &all, &mut problems).expect("there are some").settings;
        (settings, problems.iter().map(|problem| problem.reason).collect())
    }

    #[test]
    fn a_protection_that_cannot_be_given_closes_the_ingress() {
        for pairs in [
            &[("whitelist-source-range", "10.0.0.0/8,oops")][..],
            &[("auth-url", "http://auth")],
            &[("auth-type", "digest"), ("auth-secret", "users")],
            &[("auth-type", "basic")],
            &[("auth-type", "basic"), ("auth-secret", "other/users")],
        ] {
            assert!(of(pairs).0.closed, "{pairs:?}");
        }
        let (settings, reasons) = of(&[("server-snippet", "x"), ("proxy-body-size", "8M"), ("app-root", "/a\r\nb: c")]);
        assert_eq!((settings.closed, settings.max_body_bytes), (false, Some(8 << 20)));
        assert_eq!(reasons, ["InvalidAnnotation", "UnsupportedAnnotation"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(37), ..ProptestConfig::default() })]

        #[test]
        fn any_value_is_used_or_reported(value in "(/|\\$|1|9{20}|m|é|\n|;|http://){0,6}") {
            let (settings, reasons) = of(&[("rewrite-target", &value), ("permanent-redirect", &value), ("app-root", &value)]);
            let used = [settings.filters.path.is_some(), settings.filters.redirect.is_some(), settings.app_root.is_some()];
            prop_assert_eq!(used.into_iter().filter(|used| *used).count() + reasons.len(), 3);
            prop_assert!(size(&value).is_none() || value.starts_with(char::is_numeric));
        }
    }
}
