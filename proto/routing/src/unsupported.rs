//! The annotations of ingress controllers that the gateway does not carry out. Each closes its
//! object, because the backend may rely on it, unless it is known to be [`harmless`].
//!
//! The rules of a closed object stay in the table and fail their requests, which would else fall to
//! a rule without the protection.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::harmless;
use crate::meta::{Problem, comma_separated};
use crate::snippets::{self, Context};

pub(crate) const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// The reason of the problem that closes an object.
pub(crate) const UNSUPPORTED: &str = "UnsupportedProtection";
/// `"true"` serves an object without the protection that it asks for.
const SERVE_ANYWAY: &str = "keelson.dev/serve-unprotected";

/// With their subdomains. `ingress.kubernetes.io` has those of Traefik and of the clouds below it.
const CONTROLLERS: [&str; 18] = [
    "ingress.kubernetes.io",
    "nginx.org",
    "nginx.com",
    "f5.com",
    "haproxy.org",
    "haproxy.com",
    "haproxy-ingress.github.io",
    "haproxy.router.openshift.io",
    "projectcontour.io",
    "contour.heptio.com",
    "konghq.com",
    "apisix.apache.org",
    "higress.io",
    "ingress.cilium.io",
    "ingress.pomerium.io",
    "ingress.citrix.com",
    "ingress.appscode.com",
    "ngrok.com",
];
/// These are read with `auth-url`. Without that, they have no effect in ingress-nginx either.
const DEPENDENT: [&str; 4] = [
    "auth-response-headers",
    "auth-proxy-set-headers",
    "auth-method",
    "auth-snippet",
];
/// Parts of the names of those that hold for all paths of a host, whichever Ingress has them.
const OF_THE_HOST: [&str; 4] = ["server-snippet", "auth-tls-", "client-ca", "tls.options"];

/// What follows from all such annotations of an object.
#[derive(Default)]
pub(crate) struct Verdict {
    pub closes: bool,
    pub closes_hosts: bool,
    /// It is closed for a controller other than ingress-nginx, which reads paths in its own way.
    pub has_foreign_paths: bool,
    /// Another controller would not serve it in plain HTTP.
    pub needs_https: bool,
    /// The problems found, starting with the ones that close the Ingress.
    pub problems: Vec<Problem>,
}

/// What follows from one annotation.
enum Effect {
    None,
    /// The text says what is ignored, and why.
    Ignored(String),
    /// The text names the annotation, or a directive in it.
    Closes(String),
}

/// For an Ingress, `unread` has those of ingress-nginx's annotations that are left, by the names
/// after their prefix.
pub(crate) fn check<'a>(
    all: impl Iterator<Item = (&'a String, &'a String)> + Clone,
    unread: Option<&BTreeMap<&str, &str>>,
) -> Verdict {
    let serves_anyway = all
        .clone()
        .any(|(key, value)| key == SERVE_ANYWAY && value.trim().eq_ignore_ascii_case("true"));
    let (mut verdict, mut ignored) = (Verdict::default(), Vec::new());
    let is_read = |name: &str| unread.is_some_and(|unread| !unread.contains_key(name));
    for (key, value) in all.filter(|(key, _)| !key.strip_prefix(NGINX).is_some_and(is_read)) {
        // The first releases of Traefik and Kong have keys without a slash.
        let ((domain, name), value) = (key.split_once('/').unwrap_or((key, key)), value.trim());
        // Traefik reads names in any case.
        let name = &name.to_ascii_lowercase();
        if needs_https(domain, name, value) {
            verdict.needs_https = true;
            continue;
        }
        let context = match key.strip_prefix(NGINX).filter(|_| unread.is_some()) {
            Some("configuration-snippet") => Context::Location,
            Some("server-snippet") => Context::Server,
            _ => Context::Other,
        };
        match if is_of_controller(domain) {
            effect(key, name, value, context)
        } else {
            Effect::None
        } {
            Effect::None => {}
            Effect::Ignored(message) => ignored.push(message),
            Effect::Closes(what) if serves_anyway => {
                ignored.push(format!("{what} is not supported. It is ignored"))
            }
            Effect::Closes(what) => {
                verdict.closes = true;
                verdict.has_foreign_paths |= !key.starts_with(NGINX);
                verdict.closes_hosts |= OF_THE_HOST.iter().any(|part| name.contains(part));
                let message = format!(
                    "{what} may keep clients out or tell the backend who they are, and is not supported. All requests get an error until \
                     you remove it, or set {SERVE_ANYWAY}=true"
                );
                verdict.problems.push(Problem::new(UNSUPPORTED, message));
            }
        }
    }
    verdict.problems.extend(
        ignored
            .into_iter()
            .map(|message| Problem::new("UnsupportedAnnotation", message)),
    );
    verdict
}

fn is_of_controller(domain: &str) -> bool {
    let is_below = |known: &&str| {
        domain
            .strip_suffix(known)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    // The subdomains of Skipper's domain belong to operators, such as Kopf.
    CONTROLLERS.iter().any(is_below) || domain.starts_with("traefik.") || domain == "zalando.org"
}

/// The first protection that is asked for, on an object of which no annotation is understood.
pub(crate) fn protection<'a>(
    all: impl Iterator<Item = (&'a String, &'a String)> + Clone,
) -> Option<Problem> {
    let verdict = check(all, None);
    verdict
        .problems
        .into_iter()
        .next()
        .filter(|_| verdict.closes)
}

/// Kong, HAProxy and AWS take protections from a backend's Service too. With such a problem, it
/// gets no requests.
pub fn of_service(metadata: &ObjectMeta) -> Option<Problem> {
    // Charts copy annotations to all their objects. No controller reads these from a Service.
    let is_read = |key: &str| !key.contains("nginx") && !key.contains("/router.");
    let all = metadata
        .annotations
        .iter()
        .flatten()
        .filter(|(key, _)| is_read(key));
    let Problem { reason, message } = protection(all)?;
    Some(Problem::new(
        reason,
        format!(
            "On the Service {}: {message}",
            metadata.name.as_deref().unwrap_or_default()
        ),
    ))
}

fn needs_https(domain: &str, name: &str, value: &str) -> bool {
    let all_are = |secure: &[&str]| {
        !value.is_empty() && comma_separated(value).all(|one| secure.contains(&one))
    };
    match (domain, name) {
        ("kubernetes.io", "ingress.allow-http") => value == "false",
        ("traefik.ingress.kubernetes.io", "router.entrypoints") => all_are(&["websecure", "https"]),
        ("konghq.com", "protocols") => all_are(&["https", "grpcs", "wss"]),
        ("ingress.kubernetes.io", "force-ssl-redirect")
        | ("nginx.org", "redirect-to-https")
        | ("k8s.apisix.apache.org", "http-to-https")
        | ("traefik.ingress.kubernetes.io", "router.tls") => value.eq_ignore_ascii_case("true"),
        _ => false,
    }
}

fn effect(key: &str, name: &str, value: &str, context: Context) -> Effect {
    if key.contains("nginx") && name.contains("snippet") && !DEPENDENT.contains(&name) {
        let reading = snippets::read(value, context);
        return match (reading.closing, reading.ignored) {
            (Some(directive), _) => Effect::Closes(format!("In the annotation {key}, {directive}")),
            (_, Some(directive)) => Effect::Ignored(format!(
                "In the annotation {key}, {directive} is not supported. It is ignored"
            )),
            _ => Effect::None,
        };
    }
    match why_harmless(key, name, value) {
        Some(reason) => Effect::Ignored(format!(
            "The annotation {key} is not supported. {reason}. It is ignored"
        )),
        None => Effect::Closes(format!("The annotation {key}")),
    }
}

fn why_harmless(key: &str, name: &str, value: &str) -> Option<&'static str> {
    // To switch off a permission is to ask for a protection.
    let is_permission = ["allow", "public", "external", "insecure", "traefik.enable"]
        .iter()
        .any(|word| name.contains(word));
    let is_off = !is_permission
        && ["false", "off", "none"]
            .iter()
            .any(|off| off.eq_ignore_ascii_case(value));
    let mut directives = value
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .filter(|word| !word.starts_with('#'));
    match name {
        _ if value.is_empty() || is_off => Some("It asks for nothing"),
        _ if DEPENDENT.contains(&name) => Some("It has no effect without auth-url"),
        // An entry point of its own is how Traefik keeps an application to the internal network.
        "router.entrypoints" | "frontend-entry-points" => comma_separated(value)
            .any(|one| ["web", "websecure", "http", "https"].contains(&one))
            .then_some("It names a public entry point"),
        _ if key.contains("haproxy")
            && (name.contains("snippet") || name.starts_with("config-")) =>
        {
            directives
                .all(harmless::is_haproxy_directive)
                .then_some("It only tunes the connections to the backend")
        }
        _ => harmless::annotation(name, value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotations(pairs: &[&str]) -> BTreeMap<String, String> {
        let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn of(pairs: &[&str]) -> Verdict {
        check(annotations(pairs).iter(), None)
    }

    #[test]
    fn a_service_is_closed_by_what_some_controller_reads_there() {
        for (pairs, closes) in [
            (&["konghq.com/plugins=key"][..], true),
            (
                &["haproxy-ingress.github.io/allowlist-source-range=192.0.2.0/24"],
                true,
            ),
            (
                &[
                    "konghq.com/plugins=key",
                    "keelson.dev/serve-unprotected=true",
                ],
                false,
            ),
            (
                &[
                    "konghq.com/protocol=https",
                    "nginx.ingress.kubernetes.io/auth-type=basic",
                ],
                false,
            ),
        ] {
            let metadata = ObjectMeta {
                annotations: Some(annotations(pairs)),
                ..Default::default()
            };
            assert_eq!(of_service(&metadata).is_some(), closes, "{pairs:?}");
        }
    }

    fn reasons(verdict: &Verdict) -> Vec<&str> {
        verdict
            .problems
            .iter()
            .map(|problem| problem.reason)
            .collect()
    }

    #[test]
    fn what_asks_for_protection_closes_unless_it_is_served_anyway() {
        for pair in [
            "traefik.ingress.kubernetes.io/router.middlewares=shop-login@kubernetescrd",
            "traefik.ingress.kubernetes.io/router.tls.options=shop-mtls@kubernetescrd",
            "traefik.ingress.kubernetes.io/router.entrypoints=vpn",
            "traefik.ingress.kubernetes.io/router.entryPoints=vpn",
            "ingress.kubernetes.io/whitelist-source-range=192.0.2.0/24",
            "ingress.kubernetes.io/auth-type=basic",
            "nginx.org/basic-auth-secret=users",
            "nginx.org/location-snippets=deny all;",
            "nginx.com/jwt-key=key",
            "appprotect.f5.com/app-protect-enable=True",
            "haproxy.org/allow-list=192.0.2.0/24",
            "haproxy.org/backend-config-snippet=http-request deny if { path_beg /admin }",
            "haproxy-ingress.github.io/oauth=oauth2_proxy",
            "haproxy.router.openshift.io/ip_whitelist=192.0.2.1",
            "konghq.com/plugins=key",
            "konghq.com/methods=GET",
            "konghq.com/path=/public",
            "konghq.com/headers.x-timeout=1",
            "haproxy.org/request-set-header=X-Role guest",
            "haproxy.org/backend-config-snippet=balance source\nhttp-request del-header X-User",
            "nginx.org/proxy-set-headers=X-Role: guest",
            "nginx.org/location-snippets=proxy_set_header X-User $remote_user;",
            "ingress.kubernetes.io/custom-request-headers=X-Role:guest",
            "ingress.kubernetes.io/rewrite-target=/public",
            "ingress.pomerium.io/allow_public_unauthenticated_access=false",
            "haproxy-ingress.github.io/limit-whitelist-of-next-year=192.0.2.1",
            "nginx.ingress.kubernetes.io/proxy-ssl-verify=on",
            "konghq.com/headers.x-key=secret",
            "plugins.konghq.com=key",
            "k8s.apisix.apache.org/plugin-config-name=key",
            "zalando.org/skipper-predicate=Source(\"192.0.2.1\")",
            "traefik.frontend.whiteList.sourceRange=192.0.2.0/24",
            "nginx.ingress.kubernetes.io/enable-global-auth=true",
            "alb.ingress.kubernetes.io/scheme=internal",
            "nginx.ingress.kubernetes.io/auth-url=http://auth",
            "nginx.ingress.kubernetes.io/whitelist-source-ranges=192.0.2.0/24",
            "nginx.ingress.kubernetes.io/enable-modsecurity=true",
            "nginx.ingress.kubernetes.io/server-snippet=location /private { deny all; }",
        ] {
            let (closed, open) = (
                of(&[pair]),
                of(&[pair, "keelson.dev/serve-unprotected=true"]),
            );
            assert_eq!(
                (closed.closes, reasons(&closed)),
                (true, vec!["UnsupportedProtection"]),
                "{pair}"
            );
            assert_eq!(
                (open.closes, reasons(&open)),
                (false, vec!["UnsupportedAnnotation"]),
                "{pair}"
            );
        }
    }

    #[test]
    fn the_rest_is_reported_if_it_is_for_an_ingress_controller() {
        for pair in [
            "traefik.ingress.kubernetes.io/router.entrypoints=web,websecure",
            "traefik.ingress.kubernetes.io/router.middlewares=",
            "projectcontour.io/response-timeout=60s",
            "konghq.com/strip-path=true",
            "nginx.ingress.kubernetes.io/enable-modsecurity=false",
            "nginx.ingress.kubernetes.io/auth-realm=Shop",
            "nginx.ingress.kubernetes.io/configuration-snippet=more_set_headers 'X-Frame-Options: deny';",
        ] {
            let verdict = of(&[pair]);
            assert_eq!(
                (verdict.closes, reasons(&verdict)),
                (false, vec!["UnsupportedAnnotation"]),
                "{pair}"
            );
        }
        assert!(
            of(&[
                "example.com/author=ada",
                "notnginx.org/auth=x",
                "auth=x",
                "kopf.zalando.org/state=x"
            ])
            .problems
            .is_empty()
        );
        for name in ["router.entrypoints=websecure", "router.tls=true"] {
            assert!(
                of(&[&format!("traefik.ingress.kubernetes.io/{name}")]).needs_https,
                "{name}"
            );
        }
    }
}
