//! HTTPRoutes, GRPCRoutes and TLSRoutes, turned into rules as they are read.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, StatusCode, header};
use keelson_client::ObjectKey;
use serde::Deserialize;
use serde_json::Value;

use crate::gateway::core_reference;
use crate::meta::{self, Document, Kind, Meta, Origin, Problem, Status, items, text};
use crate::rule::{
    Edit, Filters, Matcher, PathMatch, Port, Protocol, Redirect, Regexes, Rewrite, Rule, Settings, Target, TextMatch,
    Timeouts, Weighted,
};
use crate::{GATEWAY_GROUP, cached};

cached!(Route);

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Route {
    pub meta: Meta,
    pub origin: Arc<Origin>,
    pub parents: Vec<Parent>,
    pub rules: Vec<Arc<Rule>>,
    pub status: Status,
    pub(crate) hostnames: Vec<Arc<str>>,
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

impl From<Document> for Route {
    fn from(Document { kind, metadata, spec, status }: Document) -> Route {
        let meta = Meta::from(&metadata);
        let kind = [Kind::GrpcRoute, Kind::TlsRoute].into_iter().find(|known| known.name() == kind);
        let origin = Arc::new(Origin { kind: kind.unwrap_or(Kind::HttpRoute), key: meta.key.clone() });
        let is_gateway = |parent: &&Value| {
            parent["group"].as_str().unwrap_or(GATEWAY_GROUP) == GATEWAY_GROUP
                && parent["kind"].as_str().unwrap_or("Gateway") == "Gateway"
        };
        let parents = items(&spec["parentRefs"]).iter().filter(is_gateway).map(|parent| Parent {
            gateway: ObjectKey::new(parent["namespace"].as_str().unwrap_or(&meta.key.namespace), text(&parent["name"])),
            names_namespace: parent["namespace"].is_string(),
            section: parent["sectionName"].as_str().map(str::to_owned),
            port: meta::port(&parent["port"]),
        });
        let mut reader = Reader { origin: &origin, regexes: Regexes::default(), rules: Vec::new(), unresolved: None };
        let read = items(&spec["rules"]).iter().try_for_each(|rule| reader.rule(rule));
        Route {
            parents: parents.collect(),
            hostnames: items(&spec["hostnames"]).iter().map(|host| text(host).into()).collect(),
            rejected: read.err().map(|message| Problem::new("UnsupportedValue", message)),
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
    rules: Vec<Arc<Rule>>,
    unresolved: Option<Problem>,
}

impl Reader<'_> {
    fn rule(&mut self, rule: &Value) -> Result<(), String> {
        if let Some(field) = ["retry", "sessionPersistence"].into_iter().find(|field| !rule[field].is_null()) {
            return Err(format!("{field} is not supported"));
        }
        let backends: Vec<Weighted> =
            items(&rule["backendRefs"]).iter().map(|backend| self.backend(backend)).collect::<Result<_, _>>()?;
        let given = ["request", "backendRequest"].map(|name| rule["timeouts"][name].as_str().and_then(duration));
        let is_long = self.origin.kind == Kind::GrpcRoute || given.iter().any(Option::is_some);
        let mut timeouts = if is_long { Timeouts::long() } else { Timeouts::default() };
        timeouts.total = given.into_iter().flatten().filter(|timeout| !timeout.is_zero()).min();
        let settings = Arc::new(Settings { filters: filters(&rule["filters"])?, timeouts, ..Settings::default() });
        let matches = Some(items(&rule["matches"])).filter(|all| !all.is_empty()).unwrap_or(&[Value::Null]);
        for one in matches {
            let (origin, matcher) = (self.origin.clone(), self.matcher(one)?);
            self.rules.push(Arc::new(Rule { origin, matcher, backends: backends.clone(), settings: settings.clone() }));
        }
        Ok(())
    }

    fn backend(&mut self, backend: &Value) -> Result<Weighted, String> {
        let protocol = (self.origin.kind == Kind::GrpcRoute).then_some(Protocol { http2: true, tls: false });
        let service = core_reference(backend, "Service", &self.origin.key.namespace);
        let port = meta::port(&backend["port"]).map(Port::Number);
        let target = service.zip(port).map(|(service, port)| Target { service, port, protocol });
        if target.is_none() {
            self.unresolved = Some(Problem::new("InvalidKind", "Only a port of a Service can be a backend"));
        }
        let own = &backend["filters"];
        let filters = if items(own).is_empty() { None } else { Some(Arc::new(filters(own)?)) };
        let weight = backend["weight"].as_u64().and_then(|weight| weight.try_into().ok()).unwrap_or(1);
        Ok(Weighted { weight, target, filters })
    }

    fn matcher(&mut self, one: &Value) -> Result<Matcher, String> {
        let path = one["path"]["value"].as_str().unwrap_or("/");
        let mut matcher = match text(&one["path"]["type"]) {
            _ if self.origin.kind == Kind::GrpcRoute => self.grpc_method(&one["method"])?,
            "Exact" => Matcher::exact(path),
            "RegularExpression" => {
                Matcher::new(PathMatch::Regex(self.regexes.compile(&format!("^(?:{path})$"))?), path.len())
            }
            _ => Matcher::prefix(path),
        };
        matcher.method = one["method"].as_str().and_then(|method| method.parse().ok());
        for wanted in items(&one["headers"]) {
            let name = header_name(&wanted["name"])?;
            // Of names that differ only in case, the first counts.
            if matcher.headers.iter().all(|(known, _)| *known != name) {
                matcher.headers.push((name, self.text_match(wanted)?));
            }
        }
        for wanted in items(&one["queryParams"]) {
            matcher.query.push((text(&wanted["name"]).to_owned(), self.text_match(wanted)?));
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
        let [of_service, of_method] = patterns.map(|it| if it.is_empty() { "[^/]+".to_owned() } else { it });
        let regex = self.regexes.compile(&format!("^/(?:{of_service})/(?:{of_method})$"))?;
        Ok(Matcher::new(PathMatch::Regex(regex), service.len() + 2))
    }

    fn text_match(&mut self, wanted: &Value) -> Result<TextMatch, String> {
        let value = text(&wanted["value"]);
        Ok(match text(&wanted["type"]) {
            "RegularExpression" => TextMatch::Regex(self.regexes.compile(&format!("^(?:{value})$"))?),
            _ => TextMatch::Exact(value.to_owned()),
        })
    }
}

fn filters(list: &Value) -> Result<Filters, String> {
    let mut filters = Filters::default();
    for filter in items(list) {
        match text(&filter["type"]) {
            "RequestHeaderModifier" => filters.request = edits(&filter["requestHeaderModifier"])?,
            "ResponseHeaderModifier" => filters.response = edits(&filter["responseHeaderModifier"])?,
            "URLRewrite" => {
                let new = &filter["urlRewrite"];
                filters.host = new["hostname"].as_str().and_then(|host| host.try_into().ok());
                filters.path = rewrite(&new["path"])?;
            }
            "RequestRedirect" => {
                let new = &filter["requestRedirect"];
                let code = meta::port(&new["statusCode"]).and_then(|code| StatusCode::from_u16(code).ok());
                filters.redirect = Some(Redirect::Changed {
                    code: code.unwrap_or(StatusCode::FOUND),
                    https: new["scheme"].as_str().map(|scheme| scheme == "https"),
                    host: new["hostname"].as_str().map(str::to_owned),
                    port: meta::port(&new["port"]),
                    path: rewrite(&new["path"])?,
                });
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
    // With these, a route could make the two ends of a connection disagree on where a message ends.
    let name = |name: &Value| match header_name(name)? {
        name @ (header::CONTENT_LENGTH | header::TRANSFER_ENCODING | header::CONNECTION | header::UPGRADE) => {
            Err(format!("The header {name} cannot be changed"))
        }
        name => Ok(name),
    };
    let value = |entry: &Value| {
        HeaderValue::try_from(text(&entry["value"])).map_err(|_| format!("The value of {} is invalid", entry["name"]))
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
    text(name).parse().map_err(|_| format!("{name} is not a header's name"))
}

/// Such as `1m30s` (GEP-2257).
fn duration(text: &str) -> Option<Duration> {
    text.parse::<k8s_openapi::jiff::SignedDuration>().ok()?.try_into().ok()
}
