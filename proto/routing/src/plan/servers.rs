//! ingress-nginx makes one `server` block of all Ingresses of a host, so what one of them asks for
//! can hold for the others. Here that is so within a namespace: no tenant changes another's rules.
//! Rules without a host share nothing but canaries.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use http::StatusCode;

use super::Plan;
use crate::hosts::TlsHosts;
use crate::ingress::{Ingress, Written};
use crate::meta::Problem;
use crate::middleware::{ClientAuth, Middleware, Verification};
use crate::rule::{Filters, Matcher, PathMatch, Redirect, Rewrite, Rule, Settings, Weighted};
use crate::snippets::Snippet;
use crate::unsupported::UNSUPPORTED;

/// A namespace and a host.
type Key<'a> = (&'a str, &'a str);

/// The settings that apply to a whole host. If several Ingresses ask for a setting, the oldest
/// Ingress wins.
#[derive(Default)]
struct Server<'a> {
    has_certificate: bool,
    has_regexes: bool,
    closed_by: Option<&'a Ingress>,
    app_root_of: Option<&'a Ingress>,
    client_auth: Option<&'a Arc<ClientAuth>>,
    snippet: Option<&'a Arc<Snippet>>,
    /// It protects a path, so TLS is not passed through for the host.
    guarded_by: Option<&'a Ingress>,
}

#[derive(Default)]
pub(super) struct Servers<'a> {
    /// Only those that have something.
    servers: HashMap<Key<'a>, Server<'a>>,
    /// The paths that are redirected to the same with a slash, until a rule for that has been made.
    without_slash: HashSet<(Key<'a>, &'a str)>,
    /// Each with the index of its rule.
    canaries: HashMap<(Key<'a>, &'a Written), (&'a Ingress, usize)>,
    all_canaries: Vec<&'a Ingress>,
    /// The canary rules that have been merged, identified by the canary's name and the rule's
    /// index.
    merged: HashSet<(Key<'a>, usize)>,
}

/// A rule of an Ingress as it is served at its host.
pub(super) struct Served {
    pub rule: Arc<Rule>,
    pub middleware: Option<Arc<Middleware>>,
    pub has_certificate: bool,
    pub is_passed_through: bool,
}

fn name(ingress: &Ingress) -> Key<'_> {
    (&ingress.meta.key.namespace, &ingress.meta.key.name)
}

impl<'a> Servers<'a> {
    pub fn of(ingresses: impl Iterator<Item = &'a Ingress>) -> Servers<'a> {
        let (mut all, mut ingresses) = (Servers::default(), Vec::from_iter(ingresses));
        ingresses.sort_by_key(|ingress| ingress.meta.created);
        ingresses.iter().for_each(|ingress| all.add(ingress));
        for ingress in ingresses {
            for ((host, _), written) in ingress.rules.iter().zip(&ingress.written) {
                all.without_slash
                    .remove(&((&*ingress.meta.key.namespace, &**host), written.shortest()));
            }
        }
        all
    }

    fn add(&mut self, ingress: &'a Ingress) {
        let namespace = &*ingress.meta.key.namespace;
        if let Some(canary) = &ingress.canary {
            self.all_canaries.push(ingress);
            for (index, ((host, _), written)) in
                canary.rules.iter().zip(&ingress.written).enumerate()
            {
                self.canaries
                    .entry(((namespace, host), written))
                    .or_insert((ingress, index));
            }
        }
        let named = TlsHosts::new(ingress.tls.iter().map(|(host, _)| &**host));
        for ((host, rule), written) in ingress
            .rules
            .iter()
            .zip(&ingress.written)
            .filter(|((host, _), _)| !host.is_empty())
        {
            self.without_slash.extend(
                written
                    .without_slash()
                    .map(|path| ((namespace, &**host), path)),
            );
            let client_auth = ingress
                .middleware
                .as_ref()
                .and_then(|it| it.client_auth.as_ref());
            let snippet = ingress
                .middleware
                .as_ref()
                .and_then(|it| it.server_snippet.as_ref());
            let has_certificate = named.cover(host) || ingress.without_certificate.contains(host);
            let has_app_root = rule.settings.app_root.is_some();
            // The Ingresses of cert-manager's challenges allow all addresses by name.
            let is_guarded = !ingress.passthrough
                && !written.needs_no_credentials(false)
                && protections((rule, ingress.middleware.as_ref())).contains(&true);
            if is_guarded
                || has_certificate
                || has_app_root
                || ingress.has_regexes
                || ingress.closes_hosts
                || client_auth.is_some()
                || snippet.is_some()
            {
                let server = self.servers.entry((namespace, host)).or_default();
                server.has_certificate |= has_certificate;
                server.has_regexes |= ingress.has_regexes;
                server.closed_by = server.closed_by.or(ingress.closes_hosts.then_some(ingress));
                server.app_root_of = server.app_root_of.or(has_app_root.then_some(ingress));
                server.guarded_by = server.guarded_by.or(is_guarded.then_some(ingress));
                server.client_auth = server.client_auth.or(client_auth);
                server.snippet = server.snippet.or(snippet);
            }
        }
    }

    pub fn protects_a_host_of(&self, ingress: &Ingress) -> bool {
        let mut servers = ingress
            .hosts
            .keys()
            .filter_map(|host| self.servers.get(&(&*ingress.meta.key.namespace, &**host)));
        servers.any(|server| server.guarded_by.is_some())
    }

    /// Returns what holds for all requests of a host, also for those that are only redirected.
    pub fn middleware(&self, ingress: &Ingress, host: &str) -> Middleware {
        let Some(server) = self.servers.get(&(&*ingress.meta.key.namespace, host)) else {
            return Middleware::default();
        };
        Middleware {
            client_auth: server.client_auth.cloned(),
            server_snippet: server.snippet.cloned(),
            ..Middleware::default()
        }
    }

    /// The rule that redirects `/`, if it is this Ingress's to bring.
    pub fn app_root(&self, ingress: &Ingress, host: &str) -> Option<Arc<Rule>> {
        let server = self.servers.get(&(&*ingress.meta.key.namespace, host))?;
        let (first, closed) = (server.app_root_of?, server.closed_by.is_some());
        let app_root = ingress
            .rules
            .first()
            .filter(|_| std::ptr::eq(first, ingress))?
            .1
            .settings
            .app_root
            .clone();
        Some(redirecting(
            ingress,
            "/",
            Settings {
                app_root,
                closed,
                ..Settings::default()
            },
        ))
    }

    /// The rule that leads to this rule's path from the same without its last slash.
    pub fn slash_redirect(&mut self, ingress: &'a Ingress, index: usize) -> Option<Arc<Rule>> {
        let (key, written) = (
            (&*ingress.meta.key.namespace, &*ingress.rules[index].0),
            &ingress.written[index],
        );
        let path = written
            .without_slash()
            .filter(|path| !ingress.passthrough && self.without_slash.remove(&(key, *path)))?;
        if self
            .servers
            .get(&key)
            .is_some_and(|server| server.has_regexes)
        {
            return None;
        }
        let (code, new) = (
            StatusCode::MOVED_PERMANENTLY,
            Some(Rewrite::Full(written.path.to_string())),
        );
        let redirect = Some(Redirect::Changed {
            code,
            https: None,
            host: None,
            port: None,
            path: new,
        });
        let (filters, max_body_bytes) = (
            Filters {
                redirect,
                ..Filters::default()
            },
            ingress.rules[index].1.settings.max_body_bytes,
        );
        Some(redirecting(
            ingress,
            path,
            Settings {
                filters,
                max_body_bytes,
                ..Settings::default()
            },
        ))
    }

    /// None for the exact path `/` of a host that redirects it.
    pub fn serve(&mut self, ingress: &'a Ingress, index: usize, plan: &mut Plan) -> Option<Served> {
        let ((host, rule), written) = (&ingress.rules[index], &ingress.written[index]);
        let (key, none) = ((&*ingress.meta.key.namespace, &**host), Server::default());
        let server = self.servers.get(&key).unwrap_or(&none);
        let (mut rule, mut middleware) = (rule.clone(), ingress.middleware_at(written));
        let mut report = |problem: Problem| {
            _ = plan
                .conflicts
                .entry(ingress.origin.clone())
                .or_insert(problem)
        };
        if server.has_regexes && !ingress.has_regexes {
            let (rules, problem) = ingress.as_regexes();
            rule = rules[index].clone();
            problem.iter().cloned().for_each(&mut report);
        }
        if server.app_root_of.is_some()
            && matches!(&rule.matcher.path, PathMatch::Exact(path) if &**path == "/")
        {
            return None;
        }
        if let Some(other) = server.closed_by.filter(|_| !rule.settings.closed) {
            report(closed_by(other, host));
            rule = rule.closed();
        }
        let changed = |it: &Option<Arc<Middleware>>| it.as_deref().cloned().unwrap_or_default();
        let own = middleware.as_ref().and_then(|it| it.client_auth.as_ref());
        // The oldest Ingress decides for the host, but does not open one that requires more.
        if let Some(of_host) = server
            .client_auth
            .filter(|_| !written.needs_no_credentials(ingress.passthrough))
        {
            match own.filter(|own| own.verification == Verification::Required) {
                Some(own) if own.is_as_strict_as(of_host) => {}
                Some(own) if !of_host.is_as_strict_as(own) => {
                    report(other_client_auth(host));
                    rule = rule.closed();
                }
                _ => {
                    middleware = Middleware {
                        client_auth: Some(of_host.clone()),
                        ..changed(&middleware)
                    }
                    .shared()
                }
            }
        }
        if server.snippet.is_some() {
            middleware = Middleware {
                server_snippet: server.snippet.cloned(),
                ..changed(&middleware)
            }
            .shared();
        }
        if let Some(&(other, index)) = self.canaries.get(&(key, written))
            && let Some(canary) = &other.canary
        {
            let (_, its) = &canary.rules[index];
            if is_as_protected(
                (&rule, middleware.as_ref()),
                (its, other.middleware_at(written).as_ref()),
            ) {
                let mut target = its.backends[0].target.clone();
                if let Some((target, own)) = target.as_mut().zip(rule.backends[0].target.as_ref()) {
                    target.protocol = own.protocol;
                }
                Arc::make_mut(&mut rule).backends.push(Weighted {
                    weight: 0,
                    target,
                    filters: None,
                });
                middleware = Middleware {
                    canary: Some(canary.policy.clone()),
                    ..changed(&middleware)
                }
                .shared();
                self.merged.insert((name(other), index));
            }
        }
        let has_certificate = server.has_certificate
            || (host.is_empty() && ingress.tls.iter().any(|it| it.0.is_empty()));
        // The gateway sees neither paths nor credentials in a connection that it passes through.
        let needs_credentials = rule.settings.basic_auth.is_some()
            || middleware
                .as_ref()
                .is_some_and(|it| it.sign_on.is_some() || it.client_auth.is_some());
        let guarded_by = server.guarded_by.filter(|_| ingress.passthrough);
        if let Some(other) = guarded_by {
            let name = &other.meta.key.name;
            let message = format!(
                "TLS is not passed through for {host}: that would bypass the protection of the Ingress {name}"
            );
            report(Problem::new("InvalidProtection", message));
        }
        let is_passed_through = ingress.passthrough && !needs_credentials && guarded_by.is_none();
        Some(Served {
            rule,
            middleware,
            has_certificate,
            is_passed_through,
        })
    }

    /// After all rules have been served.
    pub fn report_canaries(&self, plan: &mut Plan) {
        for ingress in &self.all_canaries {
            let mut rules = ingress
                .canary
                .iter()
                .flat_map(|canary| &canary.rules)
                .zip(&ingress.written)
                .enumerate();
            if let Some((_, ((host, _), written))) =
                rules.find(|(at, _)| !self.merged.contains(&(name(ingress), *at)))
            {
                let message = format!(
                    "The canary gets no requests for {host}{}. It needs another Ingress of its namespace with the same host, path and \
                     pathType that has each protection that the canary asks for, and no older canary",
                    written.path
                );
                plan.conflicts.insert(
                    ingress.origin.clone(),
                    Problem::new("CanaryNotServed", message),
                );
            }
        }
    }
}

fn redirecting(ingress: &Ingress, path: &str, settings: Settings) -> Arc<Rule> {
    let (origin, matcher) = (ingress.origin.clone(), Matcher::exact(path));
    Arc::new(Rule {
        origin,
        matcher,
        backends: Vec::new(),
        settings: Arc::new(settings),
    })
}

/// Whether a rule has each kind of protection.
fn protections(
    (Rule { settings, .. }, middleware): (&Rule, Option<&Arc<Middleware>>),
) -> [bool; 6] {
    let middleware = middleware.map_or(Middleware::NONE, Arc::as_ref);
    [
        settings.allowed.is_some(),
        !settings.denied.is_empty(),
        settings.basic_auth.is_some(),
        middleware.sign_on.is_some(),
        middleware.client_auth.is_some(),
        settings.closed,
    ]
}

/// A canary's requests pass the primary's protections and not its own, so the primary must have
/// each kind that it asks for.
fn is_as_protected(
    primary: (&Rule, Option<&Arc<Middleware>>),
    canary: (&Rule, Option<&Arc<Middleware>>),
) -> bool {
    primary.0.settings.closed
        || protections(primary)
            .into_iter()
            .zip(protections(canary))
            .all(|(has, wants)| has || !wants)
}

fn other_client_auth(host: &str) -> Problem {
    let message = format!(
        "Requests for {host} get 503: an older Ingress asks for other client certificates, and that holds for the whole host. Give both \
         the same auth-tls-secret, auth-tls-verify-depth and auth-tls-match-cn"
    );
    Problem::new("InvalidProtection", message)
}

fn closed_by(other: &Ingress, host: &str) -> Problem {
    let name = &other.meta.key.name;
    let message = format!(
        "Requests for {host} get 503: the Ingress {name} asks for a protection of that whole host, which cannot be given"
    );
    Problem::new(UNSUPPORTED, message)
}
