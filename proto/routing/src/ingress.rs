//! Ingresses and their classes, turned into rules as they are read.

mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock, OnceLock};

use k8s_openapi::api::networking::v1 as api;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::ObjectKey;
use keelson_host_claims::reservations::is_host;
use keelson_host_claims::{INGRESS_ERROR, Record, Since, names};
use serde::Deserialize;

use self::tls::{certificates, open_wildcards, without_certificate};
use crate::annotations::{self, Annotations};
use crate::budget::Regexes;
use crate::meta::{self, Document, Kind, Meta, Origin, Problem, annotation, text};
use crate::middleware::{Canary, Middleware};
use crate::rule::{Matcher, PathMatch, Port, Rewrite, Rule, Settings, Target, Weighted};
use crate::{ACME, CONTROLLER, cached, path};

const MAX_PATHS: usize = 5000;
const MAX_PROBLEMS: usize = 20;
const CHALLENGES: &str = "/.well-known/acme-challenge";
const REGEX_SIGNS: [char; 10] = ['(', ')', '[', '*', '+', '?', '$', '|', '\\', '{'];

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
            is_default: annotation(&metadata, "ingressclass.kubernetes.io/is-default-class")
                == Some("true"),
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
    /// It asks cert-manager for its certificates.
    pub names_issuer: bool,
    pub problems: Vec<Problem>,
    /// As its status has them.
    pub addresses: Vec<String>,
    /// The reason of the problem that its status names.
    pub reported: Option<String>,
    /// The hosts for which it asks for TLS and names no Secret.
    pub without_certificate: BTreeSet<Arc<str>>,
    /// The wildcards that the Ingress names only in `spec.tls`, to cover hosts of its rules.
    pub(crate) open_wildcards: BTreeSet<Arc<str>>,
    /// All that it names, with or without a rule or a certificate, and when each was claimed.
    pub(crate) hosts: BTreeMap<Arc<str>, Since>,
    /// The further names that ingress-nginx would serve or redirect.
    pub(crate) aliases: Vec<String>,
    /// When each of the rules without a host was made, in their order.
    pub(crate) hostless_since: Vec<Since>,
    pub(crate) default_certificate_since: Since,
    pub(crate) shares: Arc<[String]>,
    pub(crate) passthrough: bool,
    pub(crate) closes_hosts: bool,
    pub(crate) https_redirect: Option<bool>,
    pub middleware: Option<Arc<Middleware>>,
    /// For each of its rules, or of its canary's.
    pub(crate) written: Vec<Written>,
    /// All paths of its hosts are regular expressions.
    pub(crate) has_regexes: bool,
    /// If it is one, it has no `rules` of its own.
    pub(crate) canary: Option<CanaryRules>,
    as_regexes: OnceLock<(Vec<Arc<Rule>>, Option<Problem>)>,
}

/// A rule's path as the Ingress has it. That of a default backend is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Written {
    pub path: Arc<str>,
    kind: PathType,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum PathType {
    Exact,
    Prefix,
    #[default]
    ImplementationSpecific,
    /// The path type of a rule that is closed because of another controller's annotation. Traefik
    /// and NGINX Inc. take a `Prefix` for the beginning of a path, HAProxy ignores case, and each
    /// has a way to write patterns.
    Foreign,
}

impl PathType {
    fn of(path: &api::HTTPIngressPath, is_foreign: bool) -> PathType {
        let is_plain = !text_of(path).contains(REGEX_SIGNS);
        match &*path.path_type {
            "Exact" if is_plain || !is_foreign => PathType::Exact,
            "Prefix" if (is_plain && text_of(path).ends_with('/')) || !is_foreign => {
                PathType::Prefix
            }
            _ if is_foreign => PathType::Foreign,
            _ => PathType::ImplementationSpecific,
        }
    }
}

#[derive(Debug)]
pub(crate) struct CanaryRules {
    pub policy: Arc<Canary>,
    pub rules: Vec<HostRule>,
}

impl Written {
    /// ingress-nginx asks for no credentials on the paths that ACME clients add. Passthrough would
    /// open the whole host by such a path.
    pub fn needs_no_credentials(&self, is_passed_through: bool) -> bool {
        self.path.starts_with(CHALLENGES) && !self.path.contains('|') && !is_passed_through
    }

    /// nginx redirects `/a` to its location `/a/`. The other types of path mean what Kubernetes
    /// says.
    pub fn without_slash(&self) -> Option<&str> {
        self.path
            .strip_suffix('/')
            .filter(|rest| !rest.is_empty() && self.kind == PathType::ImplementationSpecific)
    }

    /// The shortest path that it takes.
    pub fn shortest(&self) -> &str {
        if self.kind == PathType::Prefix {
            self.path.trim_end_matches('/')
        } else {
            &self.path
        }
    }

    /// The error comes with a matcher for all that the path may mean.
    fn matcher(&self, regexes: Option<&mut Regexes>) -> Result<Matcher, Box<(Matcher, Problem)>> {
        let path = &*self.path;
        let matched = match (regexes, self.kind) {
            _ if path.is_empty() => return Ok(Matcher::rest()),
            // Kong's regular expressions begin with `/~`.
            (_, PathType::Foreign) => {
                return Ok(Matcher::resembling(path.strip_prefix("/~").unwrap_or(path)));
            }
            (None, PathType::Exact) => return Ok(Matcher::exact(path)),
            (None, PathType::Prefix) => return Ok(Matcher::prefix(path)),
            (None, _) => {
                return Ok(Matcher::new(
                    PathMatch::Start(path::decode(path).into()),
                    path.len(),
                ));
            }
            // As a regular expression without the cost of one.
            _ if !path.contains(REGEX_SIGNS) => {
                PathMatch::StartInAnyCase(path::decode(path).into())
            }
            // As in ingress-nginx, only the first of several alternatives is anchored.
            (Some(regexes), _) => {
                PathMatch::Regex(regexes.compile(&format!("(?i)^{path}")).map_err(|why| {
                    let message = format!(
                        "{path:?} is not served: {why}. Requests that may be for it get 503"
                    );
                    Box::new((
                        Matcher::resembling(path),
                        Problem::new("InvalidPath", message),
                    ))
                })?)
            }
        };
        Ok(Matcher {
            pattern: Some(self.path.clone()),
            ..Matcher::new(matched, path.len())
        })
    }
}

impl Ingress {
    /// Its rules on a host that has regular expressions through another Ingress, and the first that
    /// is none.
    pub(crate) fn as_regexes(&self) -> &(Vec<Arc<Rule>>, Option<Problem>) {
        self.as_regexes.get_or_init(|| {
            let (mut regexes, mut first) = (Regexes::default(), None);
            let rules = self
                .rules
                .iter()
                .zip(&self.written)
                .map(|((_, rule), written)| {
                    let with = |matcher| Rule {
                        matcher,
                        ..Rule::clone(rule)
                    };
                    written
                        .matcher(Some(&mut regexes))
                        .map(with)
                        .map(Arc::new)
                        .unwrap_or_else(|mistake| {
                            let (matcher, problem) = *mistake;
                            first.get_or_insert(problem);
                            with(matcher).closed()
                        })
                });
            (rules.collect(), first)
        })
    }

    pub(crate) fn middleware_at(&self, path: &Written) -> Option<Arc<Middleware>> {
        match &self.middleware {
            Some(own) if path.needs_no_credentials(self.passthrough) => Middleware {
                sign_on: None,
                client_auth: None,
                ..Middleware::clone(own)
            }
            .shared(),
            own => own.clone(),
        }
    }
}

impl From<api::Ingress> for Ingress {
    fn from(
        api::Ingress {
            metadata,
            spec,
            status,
        }: api::Ingress,
    ) -> Ingress {
        static PLAIN: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        let (meta, spec, mut problems) =
            (Meta::from(&metadata), spec.unwrap_or_default(), Vec::new());
        let mut given = metadata
            .annotations
            .as_ref()
            .and_then(|all| annotations::read(&meta.key.namespace, all, &mut problems));
        let settings = given.as_mut().map_or_else(
            || PLAIN.clone(),
            |it| Arc::new(std::mem::take(&mut it.settings)),
        );
        let mut given = given.unwrap_or_default();
        let (middleware, canary) = (
            std::mem::take(&mut given.middleware).shared(),
            given.canary.take(),
        );
        let mut paths = spec
            .rules
            .iter()
            .flatten()
            .flat_map(|rule| &rule.http)
            .flat_map(|http| &http.paths);
        let is_rewritten = |path| {
            given
                .rewrite_target
                .as_deref()
                .is_some_and(|target| target != text_of(path))
        };
        let has_regexes = given.use_regex || paths.any(is_rewritten);
        let origin = Arc::new(Origin {
            kind: Kind::Ingress,
            key: meta.key.clone(),
        });
        let mut reader = Reader {
            origin: &origin,
            given: &given,
            settings,
            regexes: has_regexes.then(Regexes::default),
            written: Vec::new(),
            problems,
        };
        let record = Record::of(&metadata);
        let matching = record.since(&names::matching(|name| {
            Some(metadata.annotations.as_ref()?.get(name)?.as_str())
        }));
        let of_rules = spec
            .rules
            .iter()
            .flatten()
            .filter_map(|rule| rule.host.as_ref());
        let hosts = of_rules.chain(
            spec.tls
                .iter()
                .flatten()
                .flat_map(|entry| entry.hosts.iter().flatten()),
        );
        let hosts = hosts.filter(|host| !host.is_empty());
        let hosts: BTreeMap<_, _> = hosts
            .map(|host| (host.as_str().into(), record.since(&names::host(host))))
            .collect();
        let (mut rules, hostless) = reader.rules(&spec, !hosts.is_empty());
        let Reader {
            mut problems,
            written,
            ..
        } = reader;
        if middleware
            .as_ref()
            .is_some_and(|it| it.client_auth.is_some())
        {
            close_hostless(&mut rules, &written, &mut problems);
        }
        let canary = canary.map(|policy| CanaryRules {
            policy: Arc::new(policy),
            rules: std::mem::take(&mut rules),
        });
        // Problems about ignored annotations matter least, so they go last.
        problems.sort_by_key(|problem| problem.reason.ends_with("Annotation"));
        problems.truncate(MAX_PROBLEMS);
        let acme = annotation(&metadata, ACME) == Some("true");
        let shares = meta::shares(&metadata);
        let balancer = status
            .and_then(|status| status.load_balancer?.ingress)
            .unwrap_or_default();
        let mut ports = balancer
            .iter()
            .flat_map(|entry| entry.ports.iter().flatten());
        Ingress {
            reported: ports
                .find_map(|port| port.error.as_ref()?.strip_prefix(INGRESS_ERROR))
                .map(str::to_owned),
            without_certificate: if acme {
                BTreeSet::new()
            } else {
                without_certificate(&spec, &rules)
            },
            open_wildcards: if shares.is_empty() {
                open_wildcards(&hosts, &rules)
            } else {
                BTreeSet::new()
            },
            aliases: aliases(&metadata, hosts.keys()),
            hosts,
            hostless_since: hostless
                .iter()
                .map(|name| record.since(name).and(matching))
                .collect(),
            default_certificate_since: record.since(names::DEFAULT_CERTIFICATE),
            tls: certificates(&meta.key, &spec, &rules, acme),
            class: spec
                .ingress_class_name
                .or(annotation(&metadata, "kubernetes.io/ingress.class").map(str::to_owned)),
            addresses: balancer
                .into_iter()
                .filter_map(|entry| entry.ip.or(entry.hostname))
                .collect(),
            names_issuer: meta::names_issuer(&metadata),
            shares,
            passthrough: given.passthrough,
            closes_hosts: given.closes_hosts,
            https_redirect: given.https_redirect,
            as_regexes: OnceLock::new(),
            middleware,
            written,
            has_regexes,
            canary,
            meta,
            origin,
            rules,
            acme,
            problems,
        }
    }
}

fn aliases<'a>(metadata: &ObjectMeta, hosts: impl Iterator<Item = &'a Arc<str>>) -> Vec<String> {
    let listed =
        annotation(metadata, "nginx.ingress.kubernetes.io/server-alias").unwrap_or_default();
    let redirects =
        annotation(metadata, "nginx.ingress.kubernetes.io/from-to-www-redirect") == Some("true");
    let with_www = hosts.filter(|_| redirects).map(|host| {
        host.strip_prefix("www.")
            .map_or_else(|| format!("www.{host}"), str::to_owned)
    });
    listed
        .split([',', ' ', '\n'])
        .map(str::to_ascii_lowercase)
        .chain(with_www)
        .filter(|alias| is_host(alias))
        .collect()
}

fn text_of(path: &api::HTTPIngressPath) -> &str {
    path.path
        .as_deref()
        .filter(|path| !path.is_empty())
        .unwrap_or("/")
}

/// A certificate is asked for in the handshake, by the server name. To ask it for all names would
/// affect other tenants' clients.
fn close_hostless(rules: &mut [HostRule], written: &[Written], problems: &mut Vec<Problem>) {
    let has_hosts = rules.iter().any(|(host, _)| !host.is_empty());
    let mut is_missed = false;
    for ((_, rule), written) in rules
        .iter_mut()
        .zip(written)
        .filter(|((host, _), _)| host.is_empty())
    {
        *rule = rule.closed();
        is_missed |= !has_hosts || !written.path.is_empty();
    }
    let message = "Client certificates need a host. Requests for the rules without one get 503";
    problems.extend(is_missed.then(|| Problem::new("InvalidProtection", message)));
}

type HostRule = (Arc<str>, Arc<Rule>);

struct Reader<'a> {
    origin: &'a Arc<Origin>,
    given: &'a Annotations,
    settings: Arc<Settings>,
    /// None if paths are not regular expressions.
    regexes: Option<Regexes>,
    written: Vec<Written>,
    problems: Vec<Problem>,
}

impl Reader<'_> {
    /// And the names of the claims of those without a host.
    fn rules(
        &mut self,
        spec: &api::IngressSpec,
        names_hosts: bool,
    ) -> (Vec<HostRule>, Vec<String>) {
        let (mut rules, mut hostless) = (Vec::new(), Vec::new());
        let default = spec
            .default_backend
            .as_ref()
            .map(|backend| self.rule(Matcher::rest(), backend, self.settings.clone()));
        for rule in spec.rules.iter().flatten() {
            let host: Arc<str> = rule.host.as_deref().unwrap_or_default().into();
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                // A rule without a host must not grow under the date of its claim: it could take
                // another namespace's requests.
                let kind = PathType::of(path, self.given.has_foreign_paths && !host.is_empty());
                let written = Written {
                    path: text_of(path).into(),
                    kind,
                };
                let rule = match written.matcher(self.regexes.as_mut()) {
                    Ok(matcher) => {
                        let length = matcher.length.max(self.length_by_priority(&host));
                        self.rule(
                            Matcher { length, ..matcher },
                            &path.backend,
                            self.settings_at(&written),
                        )
                    }
                    Err(mistake) => {
                        let (matcher, problem) = *mistake;
                        self.problems.push(problem);
                        self.rule(matcher, &path.backend, self.settings.clone())
                            .closed()
                    }
                };
                self.written.push(written);
                let name =
                    || names::path(&path.path_type, path.path.as_deref().unwrap_or_default());
                hostless.extend(host.is_empty().then(name));
                rules.push((host.clone(), rule));
            }
            rules.extend(
                default
                    .clone()
                    .filter(|_| !host.is_empty())
                    .map(|default| (host, default)),
            );
            self.written.resize(rules.len(), Written::default());
        }
        hostless.extend(
            default
                .is_some()
                .then(|| names::default_backend(names_hosts)),
        );
        rules.extend(default.map(|default| ("".into(), default)));
        self.written.resize(rules.len(), Written::default());
        if rules.len() > MAX_PATHS {
            rules[MAX_PATHS..]
                .iter_mut()
                .for_each(|(_, rule)| *rule = rule.closed());
            self.problems.insert(
                0,
                Problem::new(
                    "InvalidPath",
                    format!("Only the first {MAX_PATHS} paths are served. The others get 503"),
                ),
            );
        }
        rules.shrink_to_fit();
        (rules, hostless)
    }

    /// Traefik compares a priority with the length of another router's rule, which is ``Host(`…`)
    /// && PathPrefix(`…`)``.
    fn length_by_priority(&self, host: &str) -> usize {
        let priority = self
            .given
            .priority
            .filter(|_| self.given.has_foreign_paths && !host.is_empty());
        priority.map_or(0, |priority| {
            priority.saturating_sub("Host(``) && PathPrefix(``)".len() + host.len())
        })
    }

    /// ingress-nginx rewrites no path that equals the target.
    fn settings_at(&self, written: &Written) -> Arc<Settings> {
        let (mut settings, path) = (self.settings.clone(), &*written.path);
        if settings.basic_auth.is_some() && written.needs_no_credentials(self.given.passthrough) {
            Arc::make_mut(&mut settings).basic_auth = None;
        }
        if matches!(&settings.filters.path, Some(Rewrite::Template(target)) if target == path) {
            Arc::make_mut(&mut settings).filters.path = None;
        }
        settings
    }

    fn rule(
        &mut self,
        matcher: Matcher,
        backend: &api::IngressBackend,
        settings: Arc<Settings>,
    ) -> Arc<Rule> {
        let target = backend.service.as_ref().and_then(|service| {
            let port = service.port.as_ref()?;
            let port = match port.name.as_deref().filter(|name| !name.is_empty()) {
                Some(name) => Port::Name(name.into()),
                None => Port::Number(port.number?.try_into().ok()?),
            };
            let service = ObjectKey {
                namespace: self.origin.key.namespace.clone(),
                name: service.name.as_str().into(),
            };
            Some(Target {
                service,
                port,
                protocol: self.given.protocol,
            })
        });
        if target.is_none() {
            self.problems.push(Problem::new(
                "InvalidBackend",
                "Only a Service can be a backend",
            ));
        }
        let backends = vec![Weighted {
            weight: 1,
            target,
            filters: None,
        }];
        Arc::new(Rule {
            origin: self.origin.clone(),
            matcher,
            backends,
            settings,
        })
    }
}
