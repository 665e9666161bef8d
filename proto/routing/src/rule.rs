//! One rule of an Ingress or a route: which requests it takes, and what is done with them. All of it is typed data, checked when
//! the object is read.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use ipnet::IpNet;
use keelson_client::ObjectKey;
use regex::bytes::{Regex, RegexBuilder};

use crate::meta::Origin;
use crate::path::{self, Path};

/// For what may be silent for long and be well: a response that has begun, and a gRPC stream.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
const REGEXES_OF_AN_OBJECT: usize = 100;
const REGEX_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub struct Rule {
    pub origin: Arc<Origin>,
    pub matcher: Matcher,
    pub backends: Vec<Weighted>,
    pub settings: Arc<Settings>,
}

#[derive(Clone, Debug)]
pub struct Weighted {
    pub weight: u32,
    /// None if the reference is invalid: its share of the requests fails.
    pub target: Option<Target>,
    pub filters: Option<Arc<Filters>>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    pub service: ObjectKey,
    pub port: Port,
    /// None leaves it to the port's `appProtocol`.
    pub protocol: Option<Protocol>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Port {
    Number(u16),
    Name(Arc<str>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Protocol {
    pub http2: bool,
    pub tls: bool,
}

#[derive(Clone, Debug)]
pub struct Matcher {
    pub(crate) path: PathMatch,
    /// Of the path as it was written: the longer one goes first.
    pub(crate) length: usize,
    pub(crate) method: Option<Method>,
    pub(crate) headers: Vec<(HeaderName, TextMatch)>,
    pub(crate) query: Vec<(String, TextMatch)>,
}

#[derive(Clone, Debug)]
pub(crate) enum PathMatch {
    Exact(Box<str>),
    /// Whole segments. It has no slash at its end.
    Prefix(Box<str>),
    /// Any path that begins so.
    Start(Box<str>),
    Regex(Regex),
}

#[derive(Clone, Debug)]
pub(crate) enum TextMatch {
    Exact(String),
    Regex(Regex),
}

impl TextMatch {
    fn matches(&self, value: &[u8]) -> bool {
        match self {
            TextMatch::Exact(exact) => exact.as_bytes() == value,
            TextMatch::Regex(regex) => regex.is_match(value),
        }
    }
}

impl Matcher {
    pub(crate) fn new(path: PathMatch, length: usize) -> Matcher {
        Matcher { path, length, method: None, headers: Vec::new(), query: Vec::new() }
    }

    pub(crate) fn exact(path: &str) -> Matcher {
        Matcher::new(PathMatch::Exact(path::decode(path).into()), path.len())
    }

    pub(crate) fn prefix(path: &str) -> Matcher {
        let path = path.trim_end_matches('/');
        Matcher::new(PathMatch::Prefix(path::decode(path).into()), path.len().max(1))
    }

    /// Takes what no other rule does.
    pub(crate) fn rest() -> Matcher {
        Matcher::new(PathMatch::Prefix("".into()), 0)
    }

    /// The order of Gateway API, which agrees with that of Ingress: the least goes first.
    pub(crate) fn precedence(&self) -> impl Ord + use<> {
        let is_exact = matches!(self.path, PathMatch::Exact(_));
        Reverse((is_exact, self.length, self.method.is_some(), self.headers.len(), self.query.len()))
    }

    pub(crate) fn matches(&self, path: &str, request: &Parts) -> bool {
        let has_path = match &self.path {
            PathMatch::Exact(exact) => path == &**exact,
            PathMatch::Prefix(prefix) => after_segments(path, prefix).is_some(),
            PathMatch::Start(start) => path.starts_with(&**start),
            PathMatch::Regex(regex) => regex.is_match(path.as_bytes()),
        };
        let has_header = |(name, wanted): &(HeaderName, TextMatch)| {
            request.headers.get_all(name).iter().any(|value| wanted.matches(value.as_bytes()))
        };
        let has_parameter = |(name, wanted): &(String, TextMatch)| {
            let mut pairs = form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes());
            pairs.find(|(key, _)| key == name).is_some_and(|(_, value)| wanted.matches(value.as_bytes()))
        };
        has_path
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }
}

fn after_segments<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Compiles the regular expressions of one object, within limits on their number and size. Matching takes linear time.
#[derive(Default)]
pub(crate) struct Regexes(usize);

impl Regexes {
    pub fn compile(&mut self, pattern: &str) -> Result<Regex, String> {
        self.0 += 1;
        if self.0 > REGEXES_OF_AN_OBJECT {
            return Err(format!("an object may have {REGEXES_OF_AN_OBJECT} regular expressions"));
        }
        let mut builder = RegexBuilder::new(pattern);
        builder.unicode(false).dot_matches_new_line(true).size_limit(REGEX_BYTES).dfa_size_limit(REGEX_BYTES);
        builder.build().map_err(|error| {
            format!("invalid regular expression: {}", error.to_string().lines().last().unwrap_or_default())
        })
    }
}

#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub filters: Filters,
    /// The object asks for a protection that cannot be given, so no request is let through.
    pub closed: bool,
    /// If there is a list, only clients in it are let through.
    pub allowed: Option<Vec<IpNet>>,
    pub denied: Vec<IpNet>,
    pub basic_auth: Option<BasicAuth>,
    /// Where a request for `/` is redirected.
    pub app_root: Option<HeaderValue>,
    pub max_body_bytes: Option<u64>,
    pub timeouts: Timeouts,
    pub affinity: Option<Cookie>,
}

#[derive(Clone, Debug)]
pub struct BasicAuth {
    pub secret: ObjectKey,
    /// The value of `WWW-Authenticate`.
    pub challenge: HeaderValue,
}

#[derive(Clone, Debug)]
pub struct Cookie {
    pub name: String,
    /// What follows the value in `Set-Cookie`.
    pub attributes: String,
}

#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub connect: Duration,
    /// Between two pieces of a request's body.
    pub send: Duration,
    /// From the end of a request to the headers of its response.
    pub response: Duration,
    /// Between two pieces of a response's body.
    pub idle: Duration,
    pub total: Option<Duration>,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        let minute = Duration::from_secs(60);
        Timeouts { connect: Duration::from_secs(5), send: minute, response: minute, idle: LONG_TIMEOUT, total: None }
    }
}

impl Timeouts {
    pub(crate) fn long() -> Timeouts {
        Timeouts { send: LONG_TIMEOUT, response: LONG_TIMEOUT, ..Timeouts::default() }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Filters {
    pub request: Vec<Edit>,
    pub response: Vec<Edit>,
    pub redirect: Option<Redirect>,
    /// The `Host` that the backend gets.
    pub host: Option<HeaderValue>,
    pub path: Option<Rewrite>,
}

#[derive(Clone, Debug)]
pub enum Edit {
    Set(HeaderName, HeaderValue),
    Add(HeaderName, HeaderValue),
    Remove(HeaderName),
}

impl Edit {
    pub fn apply(&self, headers: &mut HeaderMap) {
        match self {
            Edit::Set(name, value) => drop(headers.insert(name, value.clone())),
            Edit::Add(name, value) => drop(headers.append(name, value.clone())),
            Edit::Remove(name) => drop(headers.remove(name)),
        }
    }
}

#[derive(Clone, Debug)]
pub enum Redirect {
    /// `$request_uri` in the URL stands for the path and the query.
    To { code: StatusCode, url: String },
    /// What is None stays as the request has it.
    Changed { code: StatusCode, https: Option<bool>, host: Option<String>, port: Option<u16>, path: Option<Rewrite> },
}

#[derive(Clone, Debug)]
pub enum Rewrite {
    /// `$1` to `$9` stand for the groups of the rule's regular expression.
    Template(String),
    Full(String),
    /// Replaces the prefix that the rule matched.
    Prefix(String),
}

impl Rewrite {
    /// The new path, perhaps with a query. None if it would have `..` in it.
    pub fn apply(&self, matcher: &Matcher, path: &Path<'_>) -> Option<String> {
        let mut new = match (self, &matcher.path) {
            (Rewrite::Prefix(new), PathMatch::Prefix(old)) => {
                let encoded = || path::encode(path.matched.get(old.len()..).unwrap_or_default().as_bytes(), false);
                let rest = after_segments(&path.sent, old).map_or_else(encoded, str::to_owned);
                format!("{}{rest}", new.trim_end_matches('/'))
            }
            (Rewrite::Full(new) | Rewrite::Prefix(new), _) => new.clone(),
            (Rewrite::Template(template), matcher) => expand(template, matcher, &path.matched),
        };
        if !new.starts_with('/') {
            new.insert(0, '/');
        }
        (!path::climbs(new.split('?').next().unwrap_or_default())).then_some(new)
    }
}

fn expand(template: &str, matcher: &PathMatch, path: &str) -> String {
    let groups = if let PathMatch::Regex(regex) = matcher { regex.captures(path.as_bytes()) } else { None };
    let mut pieces = template.split('$');
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let Some((number, rest)) = piece.split_at_checked(1) else { continue };
        if let Some(group) = number.parse().ok().and_then(|number| groups.as_ref()?.get(number)) {
            expanded += &path::encode(group.as_bytes(), expanded.contains('?'));
        }
        expanded += rest;
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_keep_the_encoding_and_never_climb() {
        let regex = |pattern| Matcher::new(PathMatch::Regex(Regexes::default().compile(pattern).expect("valid")), 1);
        let (template, prefix) =
            (|text: &str| Rewrite::Template(text.into()), |text: &str| Rewrite::Prefix(text.into()));
        for (matcher, rewrite, raw, expected) in [
            (regex("^/api(/|$)(.*)"), template("/$2"), "/api/a%20b%3F", Some("/a%20b%3F")),
            (regex("^/api(/|$)(.*)"), template("/$2"), "/api", Some("/")),
            (regex("^/u/(.*)"), template("/user?name=$1"), "/u/a&admin=1", Some("/user?name=a%26admin%3D1")),
            (regex("^/app(.*)"), template("/static/$1"), "/app../secret", None),
            (Matcher::prefix("/old/"), prefix("/new/"), "/old/a%2Fb", Some("/new/a%2Fb")),
            (Matcher::prefix("/old"), prefix("/"), "/old", Some("/")),
            (Matcher::prefix("/old"), prefix("/new"), "//%6fld/a", Some("/new/a")),
        ] {
            assert_eq!(rewrite.apply(&matcher, &Path::read(raw).expect("valid")).as_deref(), expected, "{raw}");
        }
    }
}
