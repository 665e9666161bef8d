//! The directives that are harmless only with certain arguments. [`crate::harmless`] has those that
//! always are.

use crate::harmless;
use crate::header_names::is_set_by_gateway;
use crate::template::Template;

/// The beginnings of the variables that nginx or the configuration of ingress-nginx reads.
const RESERVED: [&str; 13] = [
    "arg",
    "auth",
    "cache_",
    "connection",
    "cookie_",
    "force_",
    "full_",
    "no_",
    "pass_",
    "proxy_",
    "ssl_",
    "target",
    "upstream_",
];

/// Whether an `if` takes only a preflight of CORS, or a public path.
pub(super) fn is_public_condition(words: &[&str]) -> bool {
    match words {
        ["$request_method", "=", "OPTIONS"] => true,
        ["$uri" | "$request_uri", test @ ..] => is_public_location(test),
        _ => false,
    }
}

pub(super) fn is_public_location(words: &[&str]) -> bool {
    match words {
        ["=", "/"] => true,
        [path] | ["=" | "~" | "~*" | "^~", path] => is_public(path),
        _ => false,
    }
}

/// These paths are for everybody by convention. A server responds to them itself for convenience,
/// and not to hide the backend's.
fn is_public(pattern: &str) -> bool {
    let path = pattern.trim_matches(['^', '$']).replace('\\', "");
    let is_known =
        ["/robots.txt", "/favicon.ico"].contains(&&*path) || path.starts_with("/.well-known");
    pattern == "^/$" || (is_known && !path.contains('|'))
}

/// An example is `rewrite ^(/app)$ $1/ redirect`.
fn adds_slash(from: &str, to: &str) -> bool {
    let Some(path) = from.strip_suffix('$').map(|it| it.trim_start_matches('^')) else {
        return false;
    };
    let is_one_group = path.rfind('(') == Some(0) && path.ends_with(')');
    (to == "$1/" && is_one_group) || to.strip_suffix('/') == Some(path)
}

/// Whether the backend believes the same about the client if a snippet's header is not set.
fn is_needless_header(name: &str, value: &str) -> bool {
    match name {
        "host" => ["$host", "$http_host", "$best_http_host"].contains(&value),
        // Any other value keeps WebSockets out.
        "upgrade" => ["$http_upgrade", "websocket"].contains(&value),
        "connection" | "accept-encoding" | "cache-control" => true,
        // These are for logs and traces.
        "x-request-id" | "x-request-start" | "x-correlation-id" => true,
        // nginx sends the snippet's value after the true one.
        _ => is_set_by_gateway(name),
    }
}

/// `is_for_public` says that the directive is in a block that takes only public requests.
pub(super) fn is_ignorable(words: &[&str], is_for_public: bool) -> bool {
    match *words {
        ["allow", "all"] | ["auth_basic", "off"] => true,
        // Only another directive could read a variable of the snippet's own.
        ["set", variable, _] => {
            let variable = variable.to_ascii_lowercase();
            let is_reserved = RESERVED
                .iter()
                .any(|start| variable.trim_start_matches('$').starts_with(start));
            !is_reserved && Template::parse(&variable).is_none()
        }
        ["return", code, ..] => is_for_public && !code.starts_with(['4', '5']),
        ["rewrite", from, to, ..] => is_for_public || is_public(from) || adds_slash(from, to),
        ["proxy_set_header" | "grpc_set_header", name, value] => {
            is_needless_header(&name.to_ascii_lowercase(), value)
        }
        [name, ..] => harmless::is_nginx_directive(name),
        [] => true,
    }
}
