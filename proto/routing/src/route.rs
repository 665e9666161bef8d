//! HTTPRoutes, GRPCRoutes and TLSRoutes, turned into rules as they are read.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, StatusCode};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::ObjectKey;
use keelson_host_claims::{Record, Since, names};
use serde::Deserialize;
use serde_json::Value;

use crate::budget::Regexes;
use crate::gateway::{LISTENER_SET, SET_PREFIX, core_reference};
use crate::meta::{self, Document, Kind, Meta, Origin, Problem, Status, annotation, items, text};
use crate::middleware::{COMPRESS, Cors, Middleware, Mirror};
use crate::rule::{
    Edit, Filters, Matcher, PathMatch, Port, Protocol, Redirect, Rewrite, Rule, Settings, Target,
    TextMatch, Timeouts, Weighted, may_be_edited,
};
use crate::{GATEWAY_GROUP, cached, unsupported};

cached!(Route);

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Route {
    pub meta: Meta,
    pub origin: Arc<Origin>,
    pub parents: Vec<Parent>,
    pub rules: Vec<Arc<Rule>>,
    pub status: Status,
    /// Each with when it was claimed. A route without hostnames has the empty one.
    pub(crate) hostnames: Vec<(Arc<str>, Since)>,
    /// When each of the parents was named.
    pub(crate) parents_since: Vec<Since>,
    /// When each of the rules was made, if the route has no hostnames.
    pub(crate) rules_since: Vec<Since>,
    /// The middleware of each rule.
    pub(crate) middlewares: Vec<Option<Arc<Middleware>>>,
    pub(crate) rejected: Option<Problem>,
    pub(crate) unresolved: Option<Problem>,
}

/// A reference to a Gateway.
#[derive(Debug)]
pub struct Parent {
    pub gateway: ObjectKey,
    pub names_namespace: bool,
    pub section: Option<String>,
    pub port: Option<u16>,
}

impl Parent {
    /// The kind and the name, as the route has them.
    pub fn written(&self) -> (&'static str, &str) {
        let name = &*self.gateway.name;
        name.strip_prefix(SET_PREFIX)
            .map_or((Kind::Gateway.name(), name), |name| (LISTENER_SET, name))
    }
}

/// The Gateways and ListenerSets that a route names, and since when.
pub(crate) fn parents(spec: &Value, namespace: &str, record: &Record) -> (Vec<Parent>, Vec<Since>) {
    let read = |parent: &Value| {
        let prefix = match (
            parent["group"].as_str().unwrap_or(GATEWAY_GROUP),
            parent["kind"].as_str(),
        ) {
            (GATEWAY_GROUP, None | Some("Gateway")) => "",
            (GATEWAY_GROUP, Some(LISTENER_SET)) => SET_PREFIX,
            _ => return None,
        };
        let name = format!(
            "{prefix}{}",
            parent["name"].as_str().filter(|name| !name.contains('/'))?
        );
        let own = Parent {
            gateway: ObjectKey::new(parent["namespace"].as_str().unwrap_or(namespace), &name),
            names_namespace: parent["namespace"].is_string(),
            section: parent["sectionName"].as_str().map(str::to_owned),
            port: meta::port(&parent["port"]),
        };
        Some((own, record.since(&names::parent(parent))))
    };
    items(&spec["parentRefs"]).iter().filter_map(read).unzip()
}

fn target(reference: &Value, namespace: &str, protocol: Option<Protocol>) -> Option<Target> {
    let port = Port::Number(meta::port(&reference["port"])?);
    Some(Target {
        service: core_reference(reference, "Service", namespace)?,
        port,
        protocol,
    })
}

pub(crate) fn weighted(backend: &Value, namespace: &str, protocol: Option<Protocol>) -> Weighted {
    let weight = backend["weight"]
        .as_u64()
        .and_then(|weight| weight.try_into().ok())
        .unwrap_or(1);
    Weighted {
        weight,
        target: target(backend, namespace, protocol),
        filters: None,
    }
}

pub(crate) fn invalid_kind() -> Problem {
    Problem::new("InvalidKind", "Only a port of a Service can be a backend")
}

/// What a route's annotations ask another controller for.
pub(crate) fn unsupported_protection(metadata: &ObjectMeta) -> Option<Problem> {
    unsupported::protection(metadata.annotations.as_ref()?.iter())
}

impl Route {
    /// Returns the targets of the route's backends and mirrors.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        let mirrors = self
            .middlewares
            .iter()
            .flatten()
            .flat_map(|it| &it.mirrors)
            .map(|mirror| &mirror.target);
        self.rules
            .iter()
            .flat_map(|rule| &rule.backends)
            .flat_map(|backend| &backend.target)
            .chain(mirrors)
    }
}

impl From<Document> for Route {
    fn from(
        Document {
            kind,
            metadata,
            spec,
            status,
        }: Document,
    ) -> Route {
        let meta = Meta::from(&metadata);
        let kind = [Kind::GrpcRoute, Kind::TlsRoute]
            .into_iter()
            .find(|known| known.name() == kind);
        let origin = Arc::new(Origin {
            kind: kind.unwrap_or(Kind::HttpRoute),
            key: meta.key.clone(),
        });
        let record = Record::of(&metadata);
        let (parents, parents_since) = parents(&spec, &meta.key.namespace, &record);
        let hostnames = Some(items(&spec["hostnames"]))
            .filter(|all| !all.is_empty())
            .unwrap_or(&[Value::Null]);
        let hostnames = hostnames
            .iter()
            .map(|host| (text(host).into(), record.since(&names::host(text(host)))));
        let mut reader = Reader {
            origin: &origin,
            regexes: Regexes::default(),
            record: &record,
            compresses: annotation(&metadata, COMPRESS) == Some("true"),
            rules: Vec::new(),
            middlewares: Vec::new(),
            rules_since: Vec::new(),
            unresolved: None,
        };
        let rejected = unsupported_protection(&metadata).or_else(|| {
            let message = items(&spec["rules"])
                .iter()
                .try_for_each(|rule| reader.rule(rule))
                .err()?;
            Some(Problem::new(
                "UnsupportedValue",
                format!("{message}. The route's requests get an error"),
            ))
        });
        if rejected.is_some() {
            reader.close(items(&spec["rules"]));
        }
        Route {
            parents,
            hostnames: hostnames.collect(),
            parents_since,
            rules_since: reader.rules_since,
            middlewares: reader.middlewares,
            rejected,
            unresolved: reader.unresolved,
            rules: reader.rules,
            status: Status(status),
            origin,
            meta,
        }
    }
}

struct Reader<'a> {
    origin: &'a Arc<Origin>,
    regexes: Regexes,
    record: &'a Record,
    compresses: bool,
    rules: Vec<Arc<Rule>>,
    middlewares: Vec<Option<Arc<Middleware>>>,
    rules_since: Vec<Since>,
    unresolved: Option<Problem>,
}

impl Reader<'_> {
    fn rule(&mut self, rule: &Value) -> Result<(), String> {
        if let Some(field) = ["retry", "sessionPersistence"]
            .into_iter()
            .find(|field| !rule[field].is_null())
        {
            return Err(format!("{field} is not supported"));
        }
        let backends: Vec<Weighted> = items(&rule["backendRefs"])
            .iter()
            .map(|backend| self.backend(backend))
            .collect::<Result<_, _>>()?;
        let given = ["request", "backendRequest"]
            .map(|name| rule["timeouts"][name].as_str().and_then(duration));
        let is_long = self.origin.kind == Kind::GrpcRoute || given.iter().any(Option::is_some);
        let mut timeouts = if is_long {
            Timeouts::long()
        } else {
            Timeouts::default()
        };
        timeouts.total = given
            .into_iter()
            .flatten()
            .filter(|timeout| !timeout.is_zero())
            .min();
        let (mut middleware, mut others) = (
            Middleware {
                compresses: self.compresses,
                ..Middleware::default()
            },
            Vec::new(),
        );
        for filter in items(&rule["filters"]) {
            match text(&filter["type"]) {
                "CORS" => middleware.cors = Some(Arc::new(Cors::of_filter(&filter["cors"])?)),
                "RequestMirror" => middleware
                    .mirrors
                    .extend(self.mirror(&filter["requestMirror"])),
                _ => others.push(filter),
            }
        }
        let middleware = middleware.shared();
        let settings = Arc::new(Settings {
            filters: filters(others)?,
            timeouts,
            ..Settings::default()
        });
        for one in matches(rule) {
            let (origin, matcher) = (self.origin.clone(), self.matcher(one)?);
            self.rules.push(Arc::new(Rule {
                origin,
                matcher,
                backends: backends.clone(),
                settings: settings.clone(),
            }));
            self.middlewares.push(middleware.clone());
            self.rules_since
                .push(self.record.since(&names::route_match(one)));
        }
        Ok(())
    }

    /// A route that is not accepted still takes its requests, so that they do not fall to a route
    /// without its filters.
    fn close(&mut self, rules: &[Value]) {
        (self.regexes, self.rules, self.middlewares, self.rules_since) = Default::default();
        for one in rules.iter().flat_map(matches) {
            let (origin, matcher) = (
                self.origin.clone(),
                self.matcher(one).unwrap_or_else(|_| self.wider(one)),
            );
            self.rules.push(Rule::without_backend(origin, matcher));
            self.middlewares.push(None);
            self.rules_since
                .push(self.record.since(&names::route_match(one)));
        }
    }

    /// Takes all that a match with a mistake could mean, and goes before the rules that the match
    /// would go before.
    fn wider(&mut self, one: &Value) -> Matcher {
        let of_path = serde_json::json!({ "path": one["path"], "method": one["method"] });
        let mut matcher = self
            .matcher(&of_path)
            .unwrap_or_else(|_| match self.origin.kind {
                Kind::GrpcRoute => {
                    Matcher::resembling(&format!("/{}/", text(&one["method"]["service"])))
                }
                _ => Matcher::resembling(text(&one["path"]["value"])),
            });
        matcher.length += 1;
        matcher
    }

    fn protocol(&self) -> Option<Protocol> {
        (self.origin.kind == Kind::GrpcRoute).then_some(Protocol {
            http2: true,
            tls: false,
        })
    }

    fn backend(&mut self, backend: &Value) -> Result<Weighted, String> {
        let (weighted, own) = (
            weighted(backend, &self.origin.key.namespace, self.protocol()),
            items(&backend["filters"]),
        );
        if weighted.target.is_none() {
            self.unresolved = Some(invalid_kind());
        }
        let filters = if own.is_empty() {
            None
        } else {
            Some(Arc::new(filters(own)?))
        };
        Ok(Weighted {
            filters,
            ..weighted
        })
    }

    /// One that leads nowhere is left out, and the route is served without it.
    fn mirror(&mut self, filter: &Value) -> Option<Mirror> {
        let Some(target) = target(
            &filter["backendRef"],
            &self.origin.key.namespace,
            self.protocol(),
        ) else {
            self.unresolved = Some(invalid_kind());
            return None;
        };
        let fraction = &filter["fraction"];
        let part = filter["percent"]
            .as_f64()
            .or(fraction["numerator"].as_f64())
            .unwrap_or(100.0);
        Some(Mirror {
            target,
            share: part / fraction["denominator"].as_f64().unwrap_or(100.0),
        })
    }

    fn matcher(&mut self, one: &Value) -> Result<Matcher, String> {
        let path = one["path"]["value"].as_str().unwrap_or("/");
        let mut matcher = match text(&one["path"]["type"]) {
            _ if self.origin.kind == Kind::GrpcRoute => self.grpc_method(&one["method"])?,
            "Exact" => Matcher::exact(path),
            "RegularExpression" => Matcher::new(
                PathMatch::Regex(self.regexes.compile(&format!("^(?:{path})$"))?),
                path.len(),
            ),
            _ => Matcher::prefix(path),
        };
        matcher.method = one["method"]
            .as_str()
            .and_then(|method| method.parse().ok());
        for wanted in items(&one["headers"]) {
            let name = header_name(&wanted["name"])?;
            // If header names differ only in case, the first one counts.
            if matcher.headers.iter().all(|(known, _)| *known != name) {
                matcher.headers.push((name, self.text_match(wanted)?));
            }
        }
        for wanted in items(&one["queryParams"]) {
            matcher
                .query
                .push((text(&wanted["name"]).to_owned(), self.text_match(wanted)?));
        }
        Ok(matcher)
    }

    /// A call's path is `/SERVICE/METHOD`.
    fn grpc_method(&mut self, wanted: &Value) -> Result<Matcher, String> {
        let (service, method) = (text(&wanted["service"]), text(&wanted["method"]));
        let patterns = match (service, method) {
            ("", "") => return Ok(Matcher::prefix("/")),
            _ if wanted["type"] == "RegularExpression" => [service, method].map(str::to_owned),
            (_, "") => return Ok(Matcher::prefix(&format!("/{service}"))),
            ("", _) => [String::new(), regex::escape(method)],
            _ => return Ok(Matcher::exact(&format!("/{service}/{method}"))),
        };
        let [of_service, of_method] = patterns.map(|it| {
            if it.is_empty() {
                "[^/]+".to_owned()
            } else {
                it
            }
        });
        let regex = self
            .regexes
            .compile(&format!("^/(?:{of_service})/(?:{of_method})$"))?;
        Ok(Matcher::new(PathMatch::Regex(regex), service.len() + 2))
    }

    fn text_match(&mut self, wanted: &Value) -> Result<TextMatch, String> {
        let value = text(&wanted["value"]);
        Ok(match text(&wanted["type"]) {
            "RegularExpression" => {
                TextMatch::Regex(self.regexes.compile(&format!("^(?:{value})$"))?)
            }
            _ => TextMatch::Exact(value.to_owned()),
        })
    }
}

/// A rule without any takes all requests.
fn matches(rule: &Value) -> &[Value] {
    Some(items(&rule["matches"]))
        .filter(|all| !all.is_empty())
        .unwrap_or(&[Value::Null])
}

fn filters<'a>(list: impl IntoIterator<Item = &'a Value>) -> Result<Filters, String> {
    let mut filters = Filters::default();
    for filter in list {
        match text(&filter["type"]) {
            "RequestHeaderModifier" => filters.request = edits(&filter["requestHeaderModifier"])?,
            "ResponseHeaderModifier" => {
                filters.response = edits(&filter["responseHeaderModifier"])?
            }
            "URLRewrite" => {
                let new = &filter["urlRewrite"];
                filters.host = new["hostname"]
                    .as_str()
                    .and_then(|host| host.try_into().ok());
                filters.path = rewrite(&new["path"])?;
            }
            "RequestRedirect" => {
                let new = &filter["requestRedirect"];
                let code =
                    meta::port(&new["statusCode"]).and_then(|code| StatusCode::from_u16(code).ok());
                filters.redirect = Some(Redirect::Changed {
                    code: code.unwrap_or(StatusCode::FOUND),
                    https: new["scheme"].as_str().map(|scheme| scheme == "https"),
                    host: new["hostname"].as_str().map(str::to_owned),
                    port: meta::port(&new["port"]),
                    path: rewrite(&new["path"])?,
                });
            }
            other @ ("CORS" | "RequestMirror") => {
                return Err(format!(
                    "The filter {other} is for a rule, not for a backend"
                ));
            }
            other => return Err(format!("The filter {other} is not supported")),
        }
    }
    Ok(filters)
}

fn rewrite(path: &Value) -> Result<Option<Rewrite>, String> {
    let (new, make): (_, fn(String) -> Rewrite) = match text(&path["type"]) {
        "ReplaceFullPath" => (text(&path["replaceFullPath"]), Rewrite::Full),
        "ReplacePrefixMatch" => (text(&path["replacePrefixMatch"]), Rewrite::Prefix),
        _ => return Ok(None),
    };
    PathAndQuery::try_from(format!("/{new}")).map_err(|_| format!("{new:?} is not a path"))?;
    Ok(Some(make(new.to_owned())))
}

fn edits(modifier: &Value) -> Result<Vec<Edit>, String> {
    let name = |name: &Value| match header_name(name)? {
        name if may_be_edited(&name) => Ok(name),
        name => Err(format!("The header {name} cannot be changed")),
    };
    let value = |entry: &Value| {
        HeaderValue::try_from(text(&entry["value"]))
            .map_err(|_| format!("The value of {} is invalid", entry["name"]))
    };
    let mut edits = Vec::new();
    for entry in items(&modifier["set"]) {
        edits.push(Edit::Set(name(&entry["name"])?, value(entry)?));
    }
    for entry in items(&modifier["add"]) {
        edits.push(Edit::Add(name(&entry["name"])?, value(entry)?));
    }
    for entry in items(&modifier["remove"]) {
        edits.push(Edit::Remove(name(entry)?));
    }
    Ok(edits)
}

fn header_name(name: &Value) -> Result<HeaderName, String> {
    text(name)
        .parse()
        .map_err(|_| format!("{name} is not a header's name"))
}

/// Such as `1m30s` (GEP-2257).
fn duration(text: &str) -> Option<Duration> {
    text.parse::<k8s_openapi::jiff::SignedDuration>()
        .ok()?
        .try_into()
        .ok()
}
