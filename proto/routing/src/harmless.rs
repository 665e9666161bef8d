//! The one list of what the gateway may ignore. Any other annotation or directive is carried out,
//! or closes its route.
//!
//! An entry needs a reason why ignoring it changes neither who gets in nor what the backend
//! believes about the client. The manual has the same list, and a test compares the two.

/// Names are separated by blanks, and a `*` at either end stands for any text.
struct Group {
    reason: &'static str,
    /// The part of a key after the slash, for any controller. With `=`, only that value is meant.
    annotations: &'static str,
    /// Directives of nginx.
    directives: &'static str,
}

const LIST: [Group; 8] = [
    Group {
        reason: "It sets a size, a time or a rate, which is the same for every client",
        annotations: "*timeout* *buffer* *-size *keepalive* *keep-alive* *max-* *maxconn* limit-r* limit-connections \
            limit-burst-multiplier rate-limit*",
        directives: "*_timeout *buffer* *_size *keepalive* tcp_* limit_rate* limit_conn* limit_req*",
    },
    Group {
        reason: "It chooses among the backend's pods, after the request has been admitted",
        annotations: "load-balance balance* lb-* *affinity* session-cookie-* cookie-persistence sticky-* \
            service.sticky.* service.nativelb upstream-hash-by* service-upstream target-* canary* *next-upstream* *retries \
            retry-* health* check check-* success-codes",
        directives: "proxy_next_upstream*",
    },
    Group {
        reason: "It names a protocol or a certificate. A peer that insists on it gets no connection",
        annotations: "*protocol *protocols *protocol-version *http2* upstream-protocol.* service.serversscheme server-proto server-ssl \
            secure-backends grpc-* ssl-services *websocket* proxy-http-version connection-proxy-header ssl-passthrough *ciphers \
            ssl-policy proxy-ssl-name proxy-ssl-server-name proxy-ssl-verify-depth fastcgi-* certificate-arn \
            router.tls.certresolver router.tls.domains.*",
        directives: "proxy_http_version proxy_ssl_name proxy_ssl_server_name chunked_transfer_encoding ignore_invalid_headers \
            underscores_in_headers",
    },
    Group {
        reason: "It changes or caches only the response",
        annotations: "*cors* hsts* custom-headers custom-response-headers response-set-header custom-http-errors default-backend \
            *intercept-errors proxy-cookie-* proxy-redirect-* *-redirects *-code preserve-trailing-slash add-base-url *gzip* *brotli* \
            server-tokens auth-realm auth-signin* auth-request-redirect auth-always-set-cookie auth-cache-* auth-tls-error-page",
        directives: "add_header more_set_headers more_clear_headers *_hide_header proxy_cookie_* proxy_redirect proxy_cache* \
            proxy_no_cache proxy_ignore_* proxy_intercept_errors error_page sub_filter* gzip* brotli* charset* default_type expires \
            server_tokens proxy_pass_header port_in_redirect etag",
    },
    Group {
        reason: "It is for logs, traces or a controller's own records",
        annotations: "*-log *opentelemetry* *opentracing* mirror-* modsecurity-transaction-id tags backends url-map *forwarding-rule \
            https-target-proxy ssl-cert static-ip load-balancer-name loadbalancer-mode",
        directives: "access_log error_log log_not_found",
    },
    Group {
        reason: "It lets more requests in, or tells the backend more",
        annotations: "satisfy limit-allowlist limit-whitelist server-alias from-to-www-redirect strip-path rewrite-target=/ \
            x-forwarded-prefix use-forwarded-headers *underscores* auth-tls-pass-certificate-to-upstream",
        directives: "",
    },
    Group {
        reason: "It only leads clients away from the front page",
        annotations: "app-root",
        directives: "",
    },
    Group {
        reason: "It asks for what the gateway does: serve ports 80 and 443, pass the Host on, and redirect the hosts of spec.tls",
        annotations: "*ssl-redirect ingress.class scheme=internet-facing listen-ports group.name ip-address-type preserve-host \
            service.passhostheader router.priority redirect-entry-point=https redirect-permanent traefik.enable=true",
        directives: "",
    },
];

/// The beginnings of HAProxy's lines that do what the first four groups do.
const OF_HAPROXY: &str =
    "timeout balance hash-type cookie stick* retries http-check http-reuse compression";

fn matches(pattern: &str, name: &str) -> bool {
    let fixed = pattern.trim_matches('*');
    let has_fixed = match (pattern.starts_with('*'), pattern.ends_with('*')) {
        (true, true) => name.contains(fixed),
        (true, false) => name.ends_with(fixed),
        (false, true) => name.starts_with(fixed),
        (false, false) => name == fixed,
    };
    // After a dot, some keys go on with a name of the user's own, as in
    // `konghq.com/headers.x-timeout`.
    has_fixed && (fixed.contains('.') || !name.contains('.'))
}

/// Returns the reason why an annotation may be ignored.
pub(crate) fn annotation(name: &str, value: &str) -> Option<&'static str> {
    let is_meant = |pattern: &str| {
        pattern
            .split_once('=')
            .map_or_else(|| matches(pattern, name), |it| it == (name, value))
    };
    LIST.iter()
        .find(|group| group.annotations.split(' ').any(is_meant))
        .map(|group| group.reason)
}

pub(crate) fn is_nginx_directive(name: &str) -> bool {
    LIST.iter()
        .flat_map(|group| group.directives.split_whitespace())
        .any(|pattern| matches(pattern, name))
}

pub(crate) fn is_haproxy_directive(name: &str) -> bool {
    OF_HAPROXY.split(' ').any(|pattern| matches(pattern, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_list() {
        let code = |names: &str| {
            Vec::from_iter(names.split_whitespace().map(|name| format!("`{name}`"))).join(" ")
        };
        let rows = LIST.map(|it| {
            format!(
                "| {}. | {} | {} |\n",
                it.reason,
                code(it.annotations),
                code(it.directives)
            )
        });
        for part in [rows.concat(), code(OF_HAPROXY)] {
            assert!(
                include_str!("../../../docs/reference/ingress-annotations.md").contains(&part),
                "it lacks:\n{part}"
            );
        }
    }
}
