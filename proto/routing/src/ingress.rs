//! Ingresses and their classes, turned into rules as they are read.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use k8s_openapi::api::networking::v1 as api;
use keelson_client::ObjectKey;
use serde::Deserialize;

use crate::annotations::{self, Annotations};
use crate::meta::{self, Document, Kind, Meta, Origin, Problem, annotation, text};
use crate::rule::{Matcher, PathMatch, Port, Regexes, Rule, Settings, Target, Weighted};
use crate::{ACME, CONTROLLER, cached, path};

const MOST_PATHS: usize = 5000;
const MOST_PROBLEMS: usize = 20;

cached!(Ingress, IngressClass);

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct IngressClass {
    pub meta: Meta,
    pub is_ours: bool,
    pub is_default: bool,
}

impl From<Document> for IngressClass {
    fn from(Document { metadata, spec, .. }: Document) -> IngressClass {
        IngressClass {
            meta: Meta::from(&metadata),
            is_ours: text(&spec["controller"]) == CONTROLLER,
            is_default: annotation(&metadata, "ingressclass.kubernetes.io/is-default-class") == Some("true"),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(from = "api::Ingress")]
pub struct Ingress {
    pub meta: Meta,
    pub origin: Arc<Origin>,
    pub class: Option<String>,
    /// Each with its host, which is empty for any.
    pub rules: Vec<(Arc<str>, Arc<Rule>)>,
    /// Hosts, and the Secrets of their certificates.
    pub tls: Vec<(Arc<str>, ObjectKey)>,
    pub acme: bool,
    pub problems: Vec<Problem>,
    /// As its status has them.
    pub addresses: Vec<String>,
    pub(crate) shares: Vec<String>,
    pub(crate) passthrough: bool,
    pub(crate) https_redirect: Option<bool>,
}

impl From<api::Ingress> for Ingress {
    fn from(api::Ingress { metadata, spec, status }: api::Ingress) -> Ingress {
        static PLAIN: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        let (meta, spec, mut problems) = (Meta::from(&metadata), spec.unwrap_or_default(), Vec::new());
        let mut given =
            metadata.annotations.as_ref().and_then(|all| annotations::read(&meta.key.namespace, all, &mut problems));
        let settings = given.as_mut().map_or_else(|| PLAIN.clone(), |it| Arc::new(std::mem::take(&mut it.settings)));
        let given = given.unwrap_or_default();
        let origin = Arc::new(Origin { kind: Kind::Ingress, key: meta.key.clone() });
        let mut reader = Reader { origin: &origin, given: &given, settings, regexes: Regexes::default(), problems };
        let rules = reader.rules(&spec);
        let mut problems = reader.problems;
        problems.truncate(MOST_PROBLEMS);
        let acme = annotation(&metadata, ACME) == Some("true");
        let balancer = status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default();
        Ingress {
            tls: certificates(&meta.key, &spec, &rules, acme),
            class: spec.ingress_class_name.or(annotation(&metadata, "kubernetes.io/ingress.class").map(str::to_owned)),
            addresses: balancer.into_iter().filter_map(|entry| entry.ip.or(entry.hostname)).collect(),
            shares: meta::shares(&metadata),
            passthrough: given.passthrough,
            https_redirect: given.https_redirect,
            meta,
            origin,
            rules,
            acme,
            problems,
        }
    }
}

/// An entry without hosts is for those of the rules. With ACME no entry is needed: the Secret is called `NAME-tls`.
fn certificates(
    key: &ObjectKey,
    spec: &api::IngressSpec,
    rules: &[(Arc<str>, Arc<Rule>)],
    acme: bool,
) -> Vec<(Arc<str>, ObjectKey)> {
    let implied = [api::IngressTLS::default()];
    let entries = spec.tls.as_deref().filter(|all| !all.is_empty()).unwrap_or(&implied);
    let mut of_rules: BTreeSet<Arc<str>> = rules.iter().map(|(host, _)| host.clone()).collect();
    let mut all = Vec::new();
    for entry in entries {
        let named = entry.secret_name.clone().filter(|name| !name.is_empty());
        let Some(name) = named.or_else(|| acme.then(|| format!("{}-tls", key.name))) else { continue };
        let secret = ObjectKey { namespace: key.namespace.clone(), name: name.into() };
        match entry.hosts.as_deref().unwrap_or_default() {
            [] => all.extend(std::mem::take(&mut of_rules).into_iter().map(|host| (host, secret.clone()))),
            hosts => all.extend(hosts.iter().map(|host| (host.as_str().into(), secret.clone()))),
        }
    }
    all.truncate(MOST_PATHS);
    all
}

struct Reader<'a> {
    origin: &'a Arc<Origin>,
    given: &'a Annotations,
    settings: Arc<Settings>,
    regexes: Regexes,
    problems: Vec<Problem>,
}

impl Reader<'_> {
    fn rules(&mut self, spec: &api::IngressSpec) -> Vec<(Arc<str>, Arc<Rule>)> {
        let mut rules = Vec::new();
        if self.given.canary {
            let message = "Canary Ingresses are not served. Use the weights of an HTTPRoute";
            self.problems.insert(0, Problem::new("UnsupportedAnnotation", message));
            return rules;
        }
        let default = spec.default_backend.as_ref().map(|backend| self.rule(Matcher::rest(), backend));
        for rule in spec.rules.iter().flatten() {
            let host: Arc<str> = rule.host.as_deref().unwrap_or_default().into();
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let written = path.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
                match self.matcher(written, &path.path_type) {
                    Ok(matcher) => rules.push((host.clone(), self.rule(matcher, &path.backend))),
                    Err(why) => {
                        self.problems.push(Problem::new("InvalidPath", format!("{written:?} is not served: {why}")));
                    }
                }
            }
            rules.extend(default.clone().map(|default| (host, default)));
        }
        rules.extend(default.map(|default| ("".into(), default)));
        if rules.len() > MOST_PATHS {
            rules.truncate(MOST_PATHS);
            self.problems
                .insert(0, Problem::new("InvalidPath", format!("Only the first {MOST_PATHS} paths are served")));
        }
        rules.shrink_to_fit();
        rules
    }

    fn matcher(&mut self, path: &str, kind: &str) -> Result<Matcher, String> {
        let is_regex = self.given.use_regex && path.contains(['(', '[', '*', '+', '?', '$', '|', '\\', '{']);
        Ok(match kind {
            "Exact" => Matcher::exact(path),
            _ if is_regex => {
                Matcher::new(PathMatch::Regex(self.regexes.compile(&format!("(?i)^(?:{path})"))?), path.len())
            }
            "Prefix" => Matcher::prefix(path),
            _ => Matcher::new(PathMatch::Start(path::decode(path).into()), path.len()),
        })
    }

    fn rule(&mut self, matcher: Matcher, backend: &api::IngressBackend) -> Arc<Rule> {
        let target = backend.service.as_ref().and_then(|service| {
            let port = service.port.as_ref()?;
            let port = match port.name.as_deref().filter(|name| !name.is_empty()) {
                Some(name) => Port::Name(name.into()),
                None => Port::Number(port.number?.try_into().ok()?),
            };
            let service =
                ObjectKey { namespace: self.origin.key.namespace.clone(), name: service.name.as_str().into() };
            Some(Target { service, port, protocol: self.given.protocol })
        });
        if target.is_none() {
            self.problems.push(Problem::new("InvalidBackend", "Only a Service can be a backend"));
        }
        let backends = vec![Weighted { weight: 1, target, filters: None }];
        Arc::new(Rule { origin: self.origin.clone(), matcher, backends, settings: self.settings.clone() })
    }
}
