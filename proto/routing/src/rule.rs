//! One rule of an Ingress or a route: which requests it takes, and what is done with them. All of
//! it is typed data, checked when the object is read.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use ipnet::IpNet;
use keelson_client::ObjectKey;

use crate::budget::{Budget, Expression};
use crate::meta::Origin;
use crate::path::{self, Path};

/// For what may be silent for long and be well: a response that has begun, and a gRPC stream.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
/// No URI is longer. A template may name a group any number of times.
const MAX_REWRITTEN_LENGTH: usize = 64 << 10;
/// Bytes that are compared in one step of a [`Budget`].
const COMPARED: usize = 64;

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
    /// The length of the path as it was written. The longer path takes precedence.
    pub(crate) length: usize,
    /// The path as it was written, if it is a regular expression of an Ingress. Of two of one
    /// length, the greater goes first.
    pub(crate) pattern: Option<Arc<str>>,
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
    Regex(Expression),
    /// Any path that begins so, in either case.
    StartInAnyCase(Box<str>),
}

#[derive(Clone, Debug)]
pub(crate) enum TextMatch {
    Exact(String),
    Regex(Expression),
}

impl TextMatch {
    pub(crate) fn matches(&self, value: &[u8], budget: &mut Budget) -> Option<bool> {
        match self {
            TextMatch::Exact(exact) => budget
                .spend(1 + exact.len() / COMPARED)
                .map(|()| exact.as_bytes() == value),
            TextMatch::Regex(regex) => regex.is_match(value, budget),
        }
    }
}

impl Matcher {
    pub(crate) fn new(path: PathMatch, length: usize) -> Matcher {
        Matcher {
            path,
            length,
            pattern: None,
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
        }
    }

    pub(crate) fn exact(path: &str) -> Matcher {
        Matcher::new(PathMatch::Exact(path::decode(path).into()), path.len())
    }

    pub(crate) fn prefix(path: &str) -> Matcher {
        let path = path.trim_end_matches('/');
        Matcher::new(
            PathMatch::Prefix(path::decode(path).into()),
            path.len().max(1),
        )
    }

    /// Takes what no other rule does.
    pub(crate) fn rest() -> Matcher {
        Matcher::new(PathMatch::Prefix("".into()), 0)
    }

    /// Stands in for a regular expression that cannot be compiled: it takes all paths that the
    /// expression could mean.
    pub(crate) fn resembling(pattern: &str) -> Matcher {
        let pattern = pattern.trim_start_matches('^');
        let is_literal = |it: char| it.is_ascii_alphanumeric() || "/-_~".contains(it);
        let (mut start, rest) =
            pattern.split_at(pattern.find(|it| !is_literal(it)).unwrap_or(pattern.len()));
        if rest.starts_with(['?', '*', '{']) {
            start = &start[..start.len().saturating_sub(1)];
        }
        // An alternative may begin anyhow, unless it is plainly within a group. Escapes and classes
        // can hide parentheses.
        let mut depth = 0;
        let has_alternative = rest.chars().any(|it| {
            depth += i32::from(it == '(') - i32::from(it == ')');
            it == '|' && (depth <= 0 || rest.contains(['\\', '[']))
        });
        Matcher::new(
            PathMatch::StartInAnyCase(if has_alternative { "" } else { start }.into()),
            pattern.len() + 1,
        )
    }

    /// The order of Gateway API, which agrees with that of Ingress: the least goes first.
    pub(crate) fn precedence(&self) -> impl Ord + use<> {
        let is_exact = matches!(self.path, PathMatch::Exact(_));
        Reverse((
            is_exact,
            self.length,
            self.method.is_some(),
            self.headers.len(),
            self.query.len(),
            self.pattern.clone(),
        ))
    }

    /// What its regular expression sees of a path. In nginx, `$` matches before a line feed at the
    /// end too.
    fn subject<'a>(&self, path: &'a [u8]) -> &'a [u8] {
        path.strip_suffix(b"\n")
            .filter(|_| self.pattern.is_some())
            .unwrap_or(path)
    }

    /// Returns the text with which all its paths begin.
    pub(crate) fn beginning(&self) -> Box<str> {
        match &self.path {
            PathMatch::Exact(path)
            | PathMatch::Prefix(path)
            | PathMatch::Start(path)
            | PathMatch::StartInAnyCase(path) => path.clone(),
            PathMatch::Regex(_) => {
                Matcher::resembling(self.pattern.as_deref().unwrap_or_default()).beginning()
            }
        }
    }

    /// Whether it takes paths that nobody would name. None if the budget does not suffice.
    pub(crate) fn is_catch_all(&self, budget: &mut Budget) -> Option<bool> {
        self.has_path("/unnamed/path", budget)
    }

    /// None if the budget does not suffice.
    pub(crate) fn has_path(&self, path: &str, budget: &mut Budget) -> Option<bool> {
        budget.spend(1 + self.length.min(path.len()) / COMPARED)?;
        Some(match &self.path {
            PathMatch::Exact(exact) => path == &**exact,
            PathMatch::Prefix(prefix) => after_segments(path, prefix).is_some(),
            PathMatch::Start(start) => path.starts_with(&**start),
            PathMatch::Regex(regex) => regex.is_match(self.subject(path.as_bytes()), budget)?,
            PathMatch::StartInAnyCase(start) => path
                .get(..start.len())
                .is_some_and(|it| it.eq_ignore_ascii_case(start)),
        })
    }

    /// None if the budget does not suffice.
    fn matches(&self, path: &str, request: &Parts, budget: &mut Budget) -> Option<bool> {
        if !self.has_path(path, budget)?
            || self
                .method
                .as_ref()
                .is_some_and(|method| *method != request.method)
        {
            return Some(false);
        }
        'headers: for (name, wanted) in &self.headers {
            for value in request.headers.get_all(name) {
                if wanted.matches(value.as_bytes(), budget)? {
                    continue 'headers;
                }
            }
            return Some(false);
        }
        let query = request.uri.query().unwrap_or_default().as_bytes();
        for (name, wanted) in &self.query {
            budget.spend(query.len())?;
            match form_urlencoded::parse(query).find(|(key, _)| key == name) {
                Some((_, value)) if wanted.matches(value.as_bytes(), budget)? => {}
                _ => return Some(false),
            }
        }
        Some(true)
    }
}

impl Rule {
    /// Returns a rule for a route that is not accepted. The rule has no backend, so its requests
    /// get an error.
    pub(crate) fn without_backend(origin: Arc<Origin>, matcher: Matcher) -> Arc<Rule> {
        Arc::new(Rule {
            origin,
            matcher,
            backends: Vec::new(),
            settings: Arc::default(),
        })
    }

    /// The same, but all its requests get an error.
    pub(crate) fn closed(&self) -> Arc<Rule> {
        Arc::new(Rule {
            settings: Arc::new(Settings {
                closed: true,
                ..Settings::default()
            }),
            ..self.clone()
        })
    }

    /// Whether it takes the request. If so, the budget has also paid for its rewrite. None if the
    /// budget does not suffice.
    pub(crate) fn takes(&self, path: &str, request: &Parts, budget: &mut Budget) -> Option<bool> {
        let matches = self.matcher.matches(path, request, budget)?;
        if let (true, Some(Rewrite::Template(template))) = (matches, &self.settings.filters.path) {
            let to_capture = if let PathMatch::Regex(it) = &self.matcher.path {
                it.steps_to_capture(path)
            } else {
                0
            };
            budget.spend(to_capture.saturating_add(template.len()))?;
        }
        Some(matches)
    }
}

fn after_segments<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'))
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
        Timeouts {
            connect: Duration::from_secs(5),
            send: minute,
            response: minute,
            idle: LONG_TIMEOUT,
            total: None,
        }
    }
}

impl Timeouts {
    pub(crate) fn long() -> Timeouts {
        Timeouts {
            send: LONG_TIMEOUT,
            response: LONG_TIMEOUT,
            ..Timeouts::default()
        }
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
    Changed {
        code: StatusCode,
        https: Option<bool>,
        host: Option<String>,
        port: Option<u16>,
        path: Option<Rewrite>,
    },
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
    /// The new path, perhaps with a query. None if it would have `..` in it, or be too long.
    pub fn apply(&self, matcher: &Matcher, path: &Path<'_>) -> Option<String> {
        let mut new = match (self, &matcher.path) {
            (Rewrite::Prefix(new), PathMatch::Prefix(old)) => {
                let encoded = || {
                    path::encode(
                        path::bytes(&path.sent).get(old.len()..).unwrap_or_default(),
                        false,
                    )
                };
                let rest = after_segments(&path.sent, old).map_or_else(encoded, str::to_owned);
                format!("{}{rest}", new.trim_end_matches('/'))
            }
            (Rewrite::Full(new) | Rewrite::Prefix(new), _) => new.clone(),
            (Rewrite::Template(template), own) => {
                expand(template, own, matcher.subject(&path::bytes(&path.sent)))?
            }
        };
        if !new.starts_with('/') {
            new.insert(0, '/');
        }
        (!path::climbs(new.split('?').next().unwrap_or_default())).then_some(new)
    }
}

fn expand(template: &str, matcher: &PathMatch, path: &[u8]) -> Option<String> {
    let groups = if let PathMatch::Regex(it) = matcher {
        it.regex.captures(path)
    } else {
        None
    };
    let mut pieces = template.split('$');
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let Some((number, rest)) = piece.split_at_checked(1) else {
            continue;
        };
        if let Some(group) = number
            .parse()
            .ok()
            .and_then(|number| groups.as_ref()?.get(number))
        {
            expanded += &path::encode(group.as_bytes(), expanded.contains('?'));
        }
        expanded += rest;
        if expanded.len() > MAX_REWRITTEN_LENGTH {
            return None;
        }
    }
    Some(expanded)
}

/// With the others, a tenant could make the two ends of a connection disagree on where a message
/// ends.
pub(crate) fn may_be_edited(name: &HeaderName) -> bool {
    ![
        header::CONTENT_LENGTH,
        header::TRANSFER_ENCODING,
        header::CONNECTION,
        header::UPGRADE,
    ]
    .contains(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Regexes;

    #[test]
    fn rewrites_keep_the_encoding_and_never_climb() {
        let regex = |pattern| {
            Matcher::new(
                PathMatch::Regex(Regexes::default().compile(pattern).expect("valid")),
                1,
            )
        };
        let (template, prefix) = (
            |text: &str| Rewrite::Template(text.into()),
            |text: &str| Rewrite::Prefix(text.into()),
        );
        for (matcher, rewrite, raw, expected) in [
            (
                regex("^/api(/|$)(.*)"),
                template("/$2"),
                "/api/a%20b%3F",
                Some("/a%20b%3F"),
            ),
            (regex("^/api(/|$)(.*)"), template("/$2"), "/api", Some("/")),
            (
                regex("^/api(/|$)(.*)"),
                template("/$2"),
                "/api/caf%E9",
                Some("/caf%E9"),
            ),
            (
                Matcher::prefix("/old"),
                prefix("/new"),
                "/%6fld/caf%E9",
                Some("/new/caf%E9"),
            ),
            (
                regex("^/u/(.*)"),
                template("/user?name=$1"),
                "/u/a&admin=1",
                Some("/user?name=a%26admin%3D1"),
            ),
            (
                regex("^/app(.*)"),
                template("/static/$1"),
                "/app../secret",
                None,
            ),
            (
                regex("^/(.*)"),
                template(&"$1".repeat(20_000)),
                "/long",
                None,
            ),
            (
                Matcher::prefix("/old/"),
                prefix("/new/"),
                "/old/a%2Fb",
                Some("/new/a%2Fb"),
            ),
            (Matcher::prefix("/old"), prefix("/"), "/old", Some("/")),
            (
                Matcher::prefix("/old"),
                prefix("/new"),
                "//%6fld/a",
                Some("/new/a"),
            ),
        ] {
            assert_eq!(
                rewrite
                    .apply(&matcher, &Path::read(raw).expect("valid"))
                    .as_deref(),
                expected,
                "{raw}"
            );
        }
    }
}
