//! Whether a piece of nginx's configuration may keep requests from the backend, or only changes the headers of responses.
//!
//! nginx has too many ways to deny a request to list them, so this lists the directives that cannot.

use http::{HeaderName, HeaderValue};

use crate::rule::{Edit, may_be_edited};

const MOST_EDITS: usize = 64;
const END_OF_BLOCK: &str = "}";
/// The beginnings of directives that only tune a connection or change a response.
const HARMLESS: [&str; 40] = [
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
/// With another value of one of these, a client gets the same resource.
const OF_THE_ADDRESS: [&str; 5] = ["$host", "$http_host", "$scheme", "$http_x_forwarded_proto", "$server_port"];
/// Parts of the paths that a server responds to for convenience, and not to hide what a backend has there.
const PUBLIC: [&str; 3] = [".well-known", "robots", "favicon"];

/// The requests that an `if` or a `location` takes.
#[derive(Clone, Copy, PartialEq)]
enum Block {
    /// Nobody hides these: a public path, the front page, or a preflight of CORS.
    Public,
    /// Those at some hosts, ports or schemes.
    ByAddress,
    Other,
}

impl Block {
    fn of_condition(words: &[&str]) -> Block {
        let words = words.iter().map(|word| word.trim_matches(['(', ')'])).filter(|word| !word.is_empty());
        match Vec::from_iter(words)[..] {
            ["$request_method", "=", "OPTIONS"] => Block::Public,
            ["$uri" | "$request_uri", ref test @ ..] => Block::of_location(test),
            [variable, ..] if OF_THE_ADDRESS.contains(&variable) => Block::ByAddress,
            _ => Block::Other,
        }
    }

    fn of_location(words: &[&str]) -> Block {
        match words {
            ["=", "/"] => Block::Public,
            [path] | ["=" | "~" | "~*" | "^~", path] if is_public(path) => Block::Public,
            _ => Block::Other,
        }
    }
}

fn is_public(pattern: &str) -> bool {
    pattern == "^/$" || (PUBLIC.iter().any(|part| pattern.contains(part)) && !pattern.contains(['|', '!']))
}

/// Such as `rewrite ^(/app)$ $1/ redirect`.
fn adds_slash(from: &str, to: &str) -> bool {
    from.ends_with('$') && (to == "$1/" || to.strip_suffix('/') == Some(from.trim_matches(['^', '$'])))
}

/// A response or a rewrite of nginx's own keeps a request from the backend as well as `deny` does, whatever its status is.
pub(crate) fn may_deny(snippet: &str) -> bool {
    let Some(directives) = directives(snippet) else { return true };
    let mut blocks = Vec::new();
    for words in &directives {
        // Only the innermost two count, which bounds the work for each directive.
        let is_within = |block| blocks.iter().rev().take(2).any(|outer| *outer == block);
        let hides_nothing = |target: &str| {
            let keeps_path = ["$request_uri", "$uri", "$1"].iter().any(|variable| target.contains(variable));
            is_within(Block::Public) || (is_within(Block::ByAddress) && keeps_path)
        };
        match Vec::from_iter(words.iter().map(String::as_str))[..] {
            [END_OF_BLOCK] => drop(blocks.pop()),
            ["if", ref condition @ ..] => blocks.push(Block::of_condition(condition)),
            ["location", ref test @ ..] => blocks.push(Block::of_location(test)),
            ["allow", "all"] | ["auth_basic", "off"] | ["set", ..] => {}
            ["return", code, ..] if code.starts_with(['4', '5']) => return true,
            ["return", .., target] if hides_nothing(target) => {}
            ["rewrite", from, to, ..] if hides_nothing(to) || is_public(from) || adds_slash(from, to) => {}
            // An empty value takes away a header that the backend may trust.
            ["proxy_set_header" | "grpc_set_header", name, value]
                if !value.is_empty() || ["connection", "accept-encoding"].contains(&&*name.to_lowercase()) => {}
            [name, ..] if HARMLESS.iter().any(|start| name.starts_with(start)) && !name.contains("lua") => {}
            _ => return true,
        }
    }
    false
}

/// None unless all that the snippet does is to give headers of the response fixed values, or to remove them.
pub(crate) fn response_edits(snippet: &str) -> Option<Vec<Edit>> {
    // nginx reads a star in a name as a wildcard, and `$` and `\` in a value as a variable and an escape.
    let name =
        |text: &str| HeaderName::try_from(text).ok().filter(|it| may_be_edited(it) && !text.contains(['*', '$']));
    let value = |text: &str| HeaderValue::try_from(text).ok().filter(|_| !text.contains(['$', '\\']));
    // Whatever their order, nginx hides a backend's headers before it adds any.
    let (mut hidden, mut edits) = (Vec::new(), Vec::new());
    for words in directives(snippet)? {
        match Vec::from_iter(words.iter().map(String::as_str))[..] {
            ["proxy_hide_header", header] => hidden.push(Edit::Remove(name(header)?)),
            ["add_header", header, text] | ["add_header", header, text, "always"] if !text.is_empty() => {
                edits.push(Edit::Add(name(header)?, value(text)?));
            }
            ["more_clear_headers", ref headers @ ..] if headers.iter().all(|it| !it.starts_with('-')) => {
                for header in headers {
                    edits.push(Edit::Remove(name(header)?));
                }
            }
            ["more_set_headers", ref lines @ ..] => {
                for line in lines {
                    edits.push(match line.split_once(':').map(|(header, text)| (header, text.trim()))? {
                        (header, "") => Edit::Remove(name(header)?),
                        (header, text) => Edit::Set(name(header)?, value(text)?),
                    });
                }
            }
            _ => return None,
        }
    }
    hidden.append(&mut edits);
    (hidden.len() <= MOST_EDITS).then_some(hidden)
}

/// The words of each directive, and [`END_OF_BLOCK`] where a block ends. None if a quote is not closed.
pub(crate) fn directives(snippet: &str) -> Option<Vec<Vec<String>>> {
    let (mut all, mut words, mut rest) = (Vec::new(), Vec::new(), snippet.trim_start());
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            ';' | '{' | '}' => {
                all.extend((!words.is_empty()).then(|| std::mem::take(&mut words)));
                all.extend((first == '}').then(|| vec![END_OF_BLOCK.to_owned()]));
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

    const OPEN: [&str; 10] = [
        "more_set_headers \"X-Note: deny all; return 403\";",
        "# deny all;\nclient_max_body_size 0;",
        "proxy_set_header Connection ''; proxy_set_header X-Url ${scheme}://$host;",
        "location = /robots.txt { allow all; log_not_found off; }",
        "location = /.well-known/caldav { return 301 $scheme://$host/dav; }",
        "if ($host = 'www.shop.test') { rewrite ^ https://shop.test$request_uri permanent; }",
        "if ($request_method = 'OPTIONS') { add_header Access-Control-Max-Age 60; return 204; }",
        "rewrite ^(/app)$ $1/ redirect;",
        "rewrite ^/.well-known/webfinger /index.php last;",
        "",
    ];
    const DENYING: [&str; 17] = [
        "deny all;",
        "allow 192.0.2.0/24;",
        "location /metrics { return 404; }",
        "location ~* \"^/a{2}\" {internal;}",
        "if ($cookie_session = '') { return 302 /login; }",
        "location /metrics { return 302 /; }",
        "location ~ ^/(admin|robots) { return 200 'no'; }",
        "if ($uri !~ ^/.well-known) { return 301 https://shop.test/; }",
        "if ($request_method = POST) { return 204; }",
        "if ($host = public.test) { return 302 /; }",
        "rewrite ^/actuator / redirect;",
        "return 302 https://maintenance.test;",
        "auth_request /check;",
        "access_by_lua_block { ngx.exit(403) }",
        "proxy_set_header X-User \"\";",
        "limit_except GET { }",
        "add_header X \"open;",
    ];

    #[test]
    fn a_snippet_of_fixed_headers_is_carried_out_whole_or_not_at_all() {
        let fixed =
            "add_header A 'b; c' always; proxy_hide_header A; more_set_headers 'B: 1' 'C:'; more_clear_headers D;";
        let names = ["a", "b", "c", "d", "e"].map(HeaderName::from_static);
        let mut headers = http::HeaderMap::from_iter(names.clone().map(|name| (name, HeaderValue::from(0))));
        response_edits(fixed).expect("edits").iter().for_each(|edit| edit.apply(&mut headers));
        let values =
            names.map(|name| Vec::from_iter(headers.get_all(name).iter().flat_map(HeaderValue::to_str)).join("|"));
        assert_eq!(values, ["b; c", "1", "", "", "0"]);
        for other in DENYING.into_iter().chain([
            "more_set_headers 'Id: $req_id';",
            "more_set_headers -s 404 'A: b';",
            "more_clear_headers -s 404 A;",
            "more_clear_headers 'X-*';",
            "more_set_headers 'Content-Length: 1';",
            "add_header A 'b\r\nC: d';",
            "if ($arg_a) { add_header A b; }",
            &"add_header A b;".repeat(MOST_EDITS),
        ]) {
            assert!(response_edits(&[fixed, other].concat()).is_none(), "{other}");
        }
    }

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
