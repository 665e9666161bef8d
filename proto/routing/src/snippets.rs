//! Whether a piece of nginx's configuration may keep requests from the backend. No snippet is ever carried out.
//!
//! nginx has too many ways to deny a request to list them, so this lists the directives that cannot.

/// The beginnings of directives that only tune a connection or change a response.
const HARMLESS: [&str; 41] = [
    "access_log",
    "add_header",
    "brotli",
    "charset",
    "chunked_transfer_encoding",
    "client_",
    "default_type",
    "error_log",
    "error_page",
    "expires",
    "fastcgi_",
    "grpc_read_timeout",
    "grpc_send_timeout",
    "gzip",
    "ignore_invalid_headers",
    "keepalive_",
    "large_client_header_buffers",
    "location",
    "log_not_found",
    "more_clear_headers",
    "more_set_headers",
    "proxy_buffer",
    "proxy_busy_buffers_size",
    "proxy_cache",
    "proxy_connect_timeout",
    "proxy_cookie_",
    "proxy_hide_header",
    "proxy_http_version",
    "proxy_ignore_",
    "proxy_intercept_errors",
    "proxy_max_temp_file_size",
    "proxy_no_cache",
    "proxy_read_timeout",
    "proxy_redirect",
    "proxy_request_buffering",
    "proxy_send_timeout",
    "proxy_ssl_name",
    "proxy_ssl_server_name",
    "send_timeout",
    "server_tokens",
    "sub_filter",
];
/// A redirect that depends only on these treats all clients alike.
const OF_THE_URL: [&str; 8] = [
    "$host",
    "$http_host",
    "$scheme",
    "$http_x_forwarded_proto",
    "$uri",
    "$request_uri",
    "$request_method",
    "$server_port",
];

pub(crate) fn may_deny(snippet: &str) -> bool {
    let Some(directives) = directives(snippet) else { return true };
    let (mut responds, mut tells_clients_apart) = (false, false);
    for words in &directives {
        match Vec::from_iter(words.iter().map(String::as_str))[..] {
            ["allow", "all"] | ["auth_basic", "off"] | ["set", ..] => {}
            ["return", code, ..] if code.starts_with(['2', '3']) || code.starts_with("http") => responds = true,
            ["rewrite", ..] => responds = true,
            ["if", ref condition @ ..] => {
                let mut variables = condition.iter().map(|word| word.trim_matches(['(', ')']));
                tells_clients_apart |= variables.any(|word| word.starts_with('$') && !OF_THE_URL.contains(&word));
            }
            // An empty value takes away a header that the backend may trust.
            ["proxy_set_header" | "grpc_set_header", name, value]
                if !value.is_empty() || ["connection", "accept-encoding"].contains(&&*name.to_lowercase()) => {}
            [name, ..] if HARMLESS.iter().any(|start| name.starts_with(start)) && !name.contains("lua") => {}
            _ => return true,
        }
    }
    responds && tells_clients_apart
}

/// The words of each directive, of whichever block. None if a quote is not closed.
pub(crate) fn directives(snippet: &str) -> Option<Vec<Vec<String>>> {
    let (mut all, mut words, mut rest) = (Vec::new(), Vec::new(), snippet.trim_start());
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            ';' | '{' | '}' => {
                all.extend((!words.is_empty()).then(|| std::mem::take(&mut words)));
                1
            }
            '"' | '\'' => {
                let end = 1 + end_of_word(&rest[1..], |it| it == first)?;
                words.push(rest[1..end].to_owned());
                end + 1
            }
            _ => {
                let end = end_of_word(rest, |it| it.is_whitespace() || matches!(it, ';' | '{')).unwrap_or(rest.len());
                words.push(rest[..end].to_owned());
                end
            }
        };
        rest = rest[end..].trim_start();
    }
    all.extend((!words.is_empty()).then_some(words));
    Some(all)
}

/// A backslash escapes the next character, and the brace of `${name}` begins no block.
fn end_of_word(text: &str, ends: impl Fn(char) -> bool) -> Option<usize> {
    let (mut is_escaped, mut is_variable) = (false, false);
    for (at, character) in text.char_indices() {
        if ends(character) && !is_escaped && !(is_variable && character == '{') {
            return Some(at);
        }
        (is_escaped, is_variable) = (character == '\\' && !is_escaped, character == '$');
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OPEN: [&str; 7] = [
        "more_set_headers \"X-Note: deny all; return 403\";",
        "# deny all;\nclient_max_body_size 0;",
        "proxy_set_header Connection ''; proxy_set_header X-Url ${scheme}://$host;",
        "location = /robots.txt { allow all; log_not_found off; }",
        "location = /.well-known/caldav { return 301 $scheme://$host/dav; }",
        "if ($host = 'www.shop.test') { rewrite ^ https://shop.test$request_uri permanent; }",
        "",
    ];
    const DENYING: [&str; 10] = [
        "deny all;",
        "allow 192.0.2.0/24;",
        "location /metrics { return 404; }",
        "location ~* \"^/a{2}\" {internal;}",
        "if ($cookie_session = '') { return 302 /login; }",
        "auth_request /check;",
        "access_by_lua_block { ngx.exit(403) }",
        "proxy_set_header X-User \"\";",
        "limit_except GET { }",
        "add_header X \"open;",
    ];

    proptest! {
        #[test]
        fn a_denial_is_found_among_harmless_directives(
            open in prop::collection::vec(prop::sample::select(&OPEN[..]), 0..4),
            denying in prop::sample::select(&DENYING[..]),
            space in "[ \n\t]{0,2}",
        ) {
            let open = open.join(&space);
            prop_assert!(!may_deny(&open));
            prop_assert!(may_deny(&[&*open, denying].join(&space)) && may_deny(&[denying, &*open].join(&space)));
        }

        #[test]
        fn any_text_is_read_to_its_end(text in r#"[a é\n#;{}$"'\\]{0,12}"#) {
            prop_assert!(directives(&text).is_none_or(|all| all.iter().all(|words| !words.is_empty())));
        }
    }
}
