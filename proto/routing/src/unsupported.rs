//! The annotations of ingress controllers that the gateway does not carry out. One that asks for protection closes its object,
//! because the backend may rely on it. Controllers add annotations with each release, so those are known by the words in their names.
//!
//! The rules of a closed object stay in the table and fail their requests, which would else fall to a rule without the protection.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::meta::{Problem, comma_separated};
use crate::snippets;

pub(crate) const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// The reason of the problem that closes an object.
pub(crate) const UNSUPPORTED: &str = "UnsupportedProtection";
/// `"true"` serves an object without the protection that it asks for.
const SERVE_ANYWAY: &str = "keelson.dev/serve-unprotected";

/// With their subdomains. `ingress.kubernetes.io` has those of Traefik and of the clouds below it.
const CONTROLLERS: [&str; 19] = [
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
    "zalando.org",
    "ngrok.com",
];
/// Parts of an annotation's whole key, in lower case and without dashes and underscores.
const PROTECTIVE: [&str; 39] = [
    "auth",
    "allowlist",
    "whitelist",
    "denylist",
    "blacklist",
    "blocklist",
    "blockcidrs",
    "blockuseragents",
    "blockreferers",
    "sourcerange",
    "inboundcidrs",
    "securitygroups",
    "jwt",
    "oidc",
    "middlewares",
    "plugin",
    "policies",
    "pomerium",
    "clientca",
    "tls.options",
    "modsecurity",
    "owasp",
    "waf",
    "appprotect",
    "pathdeny",
    "verifyclient",
    "sslprofile",
    "useprivateip",
    "trafficpolicy",
    "skipperfilter",
    "konghq.com/override",
    "configuration.konghq.com",
    "haproxy.org/crbackend",
    // These narrow the requests that a rule takes.
    "skipperpredicate",
    "httpallowmethods",
    "httpblockmethods",
    "konghq.com/methods",
    "konghq.com/headers",
    "kubernetes.io/conditions.",
];
/// These only adjust what another annotation asks for, or switch it off.
const ADJUSTING: [&str; 11] = [
    "auth-realm",
    "auth-signin",
    "auth-response-headers",
    "auth-proxy-set-headers",
    "auth-request-redirect",
    "auth-always-set-cookie",
    "auth-method",
    "auth-cache-",
    "auth-keepalive",
    "auth-snippet",
    "modsecurity-transaction-id",
];
/// Parts of the names of those that hold for all paths of a host, whichever Ingress has them.
const OF_THE_HOST: [&str; 4] = ["server-snippet", "auth-tls-", "client-ca", "tls.options"];
/// What HAProxy's rules do to keep a request out.
const HAPROXY_DENIES: [&str; 8] = ["deny", "reject", "auth", "tarpit", "silent-drop", "return", "redirect", "lua."];

/// What follows from all such annotations of an object.
#[derive(Default)]
pub(crate) struct Verdict {
    pub closes: bool,
    pub closes_hosts: bool,
    /// It is closed for a controller other than ingress-nginx, which reads paths in its own way.
    pub has_foreign_paths: bool,
    /// Another controller would not serve it in plain HTTP.
    pub needs_https: bool,
    /// Those that close it come first.
    pub problems: Vec<Problem>,
}

/// `is_understood` says which of ingress-nginx's annotations have been read, by the names after their prefix.
pub(crate) fn check<'a>(
    all: impl Iterator<Item = (&'a String, &'a String)> + Clone,
    is_understood: impl Fn(&str) -> bool,
) -> Verdict {
    let serves_anyway =
        all.clone().any(|(key, value)| key == SERVE_ANYWAY && value.trim().eq_ignore_ascii_case("true"));
    let (mut verdict, mut ignored) = (Verdict::default(), Vec::new());
    for (key, value) in all.filter(|(key, _)| !key.strip_prefix(NGINX).is_some_and(&is_understood)) {
        // The first releases of Traefik and Kong have keys without a slash.
        let ((domain, name), value) = (key.split_once('/').unwrap_or((key, key)), value.trim());
        // Traefik reads names in any case.
        let name = &name.to_ascii_lowercase();
        let is_below =
            |known: &&str| domain.strip_suffix(known).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
        if needs_https(domain, name, value) {
            verdict.needs_https = true;
        } else if !CONTROLLERS.iter().any(is_below) && !domain.starts_with("traefik.") {
            // Somebody's own note.
        } else if protects(key, name, value) && !serves_anyway {
            verdict.closes = true;
            verdict.has_foreign_paths |= !key.starts_with(NGINX);
            verdict.closes_hosts |= OF_THE_HOST.iter().any(|part| name.contains(part));
            let message = format!(
                "The annotation {key} may keep clients out, and is not supported. All requests get an error until you remove it, or set \
                 {SERVE_ANYWAY}=true"
            );
            verdict.problems.push(Problem::new(UNSUPPORTED, message));
        } else {
            ignored.push(Problem::new(
                "UnsupportedAnnotation",
                format!("The annotation {key} is not supported. It is ignored"),
            ));
        }
    }
    verdict.problems.extend(ignored);
    verdict
}

/// The first protection that is asked for, on an object of which no annotation is understood.
pub(crate) fn protection<'a>(all: impl Iterator<Item = (&'a String, &'a String)> + Clone) -> Option<Problem> {
    let verdict = check(all, |_| false);
    verdict.problems.into_iter().next().filter(|_| verdict.closes)
}

/// Kong, HAProxy and AWS take protections from a backend's Service too. With such a problem, it gets no requests. Internal.
pub fn of_service(metadata: &ObjectMeta) -> Option<Problem> {
    // Charts copy annotations to all their objects. No controller reads these from a Service.
    let is_read = |key: &str| !key.contains("nginx") && !key.contains("/router.");
    let all = metadata.annotations.iter().flatten().filter(|(key, _)| is_read(key));
    let Problem { reason, message } = protection(all)?;
    Some(Problem::new(reason, format!("On the Service {}: {message}", metadata.name.as_deref().unwrap_or_default())))
}

fn needs_https(domain: &str, name: &str, value: &str) -> bool {
    let all_are = |secure: &[&str]| !value.is_empty() && comma_separated(value).all(|one| secure.contains(&one));
    match (domain, name) {
        ("kubernetes.io", "ingress.allow-http") => value == "false",
        ("traefik.ingress.kubernetes.io", "router.entrypoints") => all_are(&["websecure", "https"]),
        ("konghq.com", "protocols") => all_are(&["https", "grpcs", "wss"]),
        ("ingress.kubernetes.io", "force-ssl-redirect")
        | ("nginx.org", "redirect-to-https")
        | ("traefik.ingress.kubernetes.io", "router.tls") => value.eq_ignore_ascii_case("true"),
        _ => false,
    }
}

fn protects(key: &str, name: &str, value: &str) -> bool {
    if ["", "false", "off", "none"].iter().any(|off| off.eq_ignore_ascii_case(value))
        || ADJUSTING.iter().any(|start| name.starts_with(start))
    {
        return false;
    }
    let squeezed = key.to_ascii_lowercase().replace(['-', '_'], "");
    match name {
        _ if PROTECTIVE.iter().any(|part| squeezed.contains(part)) => true,
        // An entry point of its own is how Traefik keeps an application to the internal network.
        "router.entrypoints" | "frontend-entry-points" => {
            !comma_separated(value).any(|one| ["web", "websecure", "http", "https"].contains(&one))
        }
        "scheme" => value == "internal",
        _ if key.contains("nginx") => name.contains("snippet") && snippets::may_deny(value),
        _ if name.contains("snippet") || name.starts_with("config-") || name.ends_with("-acl") => {
            HAPROXY_DENIES.iter().any(|word| value.contains(word))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotations(pairs: &[&str]) -> std::collections::BTreeMap<String, String> {
        let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn of(pairs: &[&str]) -> Verdict {
        check(annotations(pairs).iter(), |_| false)
    }

    #[test]
    fn a_service_is_closed_by_what_some_controller_reads_there() {
        for (pairs, closes) in [
            (&["konghq.com/plugins=key"][..], true),
            (&["haproxy-ingress.github.io/allowlist-source-range=192.0.2.0/24"], true),
            (&["konghq.com/plugins=key", "keelson.dev/serve-unprotected=true"], false),
            (&["konghq.com/protocol=https", "nginx.ingress.kubernetes.io/auth-type=basic"], false),
        ] {
            let metadata = ObjectMeta { annotations: Some(annotations(pairs)), ..Default::default() };
            assert_eq!(of_service(&metadata).is_some(), closes, "{pairs:?}");
        }
    }

    fn reasons(verdict: &Verdict) -> Vec<&str> {
        verdict.problems.iter().map(|problem| problem.reason).collect()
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
            let (closed, open) = (of(&[pair]), of(&[pair, "keelson.dev/serve-unprotected=true"]));
            assert_eq!((closed.closes, reasons(&closed)), (true, vec!["UnsupportedProtection"]), "{pair}");
            assert_eq!((open.closes, reasons(&open)), (false, vec!["UnsupportedAnnotation"]), "{pair}");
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
            assert_eq!((verdict.closes, reasons(&verdict)), (false, vec!["UnsupportedAnnotation"]), "{pair}");
        }
        assert!(of(&["example.com/author=ada", "notnginx.org/auth=x", "auth=x"]).problems.is_empty());
        for name in ["router.entrypoints=websecure", "router.tls=true"] {
            assert!(of(&[&format!("traefik.ingress.kubernetes.io/{name}")]).needs_https, "{name}");
        }
    }
}
