//! Pieces of nginx's configuration. Each directive is carried out, may be [ignored](ignorable), or
//! closes the route.

mod ignorable;
mod redirect;
mod syntax;

use http::{HeaderName, HeaderValue};
use ignorable::{is_ignorable, is_public_condition, is_public_location};
use redirect::ConditionalRedirect;
use syntax::END_OF_BLOCK;
pub(crate) use syntax::directives;

use crate::rule::{Edit, may_be_edited};
use crate::template::Template;

/// The limit for the headers of requests, for those of responses, and for redirects.
const MAX_PER_KIND: usize = 64;
const OF_RESPONSES: [&str; 4] = [
    "add_header",
    "more_set_headers",
    "more_clear_headers",
    "proxy_hide_header",
];

/// Where a snippet stands, which decides what is carried out.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Context {
    Location,
    /// Only redirects are carried out.
    Server,
    /// Nothing is carried out.
    Other,
}

/// What a snippet does with a request.
#[derive(Debug, Default)]
pub struct Snippet {
    /// The client's headers of these names are dropped. An empty value sets none.
    pub request_headers: Vec<(HeaderName, Template)>,
    pub redirects: Vec<ConditionalRedirect>,
}

#[derive(Default)]
pub(crate) struct Reading {
    pub snippet: Snippet,
    pub response_edits: Vec<Edit>,
    /// The first directive that is ignored.
    pub ignored: Option<String>,
    /// The first directive that is neither carried out nor harmless.
    pub closing: Option<String>,
}

struct Block<'a> {
    /// It is empty for a `location`.
    condition: Vec<&'a str>,
    is_public: bool,
}

pub(crate) fn read(text: &str, context: Context) -> Reading {
    let Some(directives) = directives(text) else {
        return Reading {
            closing: Some("a quote that is not closed".to_owned()),
            ..Reading::default()
        };
    };
    let (mut reading, mut blocks, mut of_responses) =
        (Reading::default(), Vec::<Block<'_>>::new(), Vec::new());
    for words in &directives {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let is_for_public = blocks.last().is_some_and(|block| block.is_public);
        match words[..] {
            [END_OF_BLOCK] => drop(blocks.pop()),
            ["if", ref condition @ ..] => {
                let condition = without_parentheses(condition);
                blocks.push(Block {
                    is_public: is_for_public || is_public_condition(&condition),
                    condition,
                });
            }
            ["location", ref test @ ..] => {
                let is_public = is_public_location(test);
                // Even an empty location keeps its requests from the backend. Only `/` cannot,
                // because ingress-nginx has that already.
                reading.leave_out(&words, is_public || test == ["/"]);
                blocks.push(Block {
                    condition: Vec::new(),
                    is_public,
                });
            }
            [name, ..]
                if OF_RESPONSES.contains(&name)
                    && context == Context::Location
                    && blocks.is_empty() =>
            {
                of_responses.push(words)
            }
            _ if reading.snippet.add(&words, &blocks, context).is_some() => {}
            _ => reading.leave_out(&words, is_ignorable(&words, is_for_public)),
        }
    }
    match response_edits(&of_responses) {
        Some(edits) => reading.response_edits = edits,
        None => of_responses
            .iter()
            .for_each(|words| reading.leave_out(words, true)),
    }
    reading
}

fn without_parentheses<'a>(condition: &[&'a str]) -> Vec<&'a str> {
    condition
        .iter()
        .filter(|word| !["(", ")"].contains(word))
        .map(|word| word.trim_matches(['(', ')']))
        .collect()
}

impl Reading {
    /// Events name the directive without its further arguments, which may be secrets.
    fn leave_out(&mut self, words: &[&str], is_harmless: bool) {
        let first = if is_harmless {
            &mut self.ignored
        } else {
            &mut self.closing
        };
        first.get_or_insert_with(|| format!("\"{:.80}\"", words[..words.len().min(2)].join(" ")));
    }
}

impl Snippet {
    /// Returns None if the directive is not one that is carried out.
    fn add(&mut self, words: &[&str], blocks: &[Block<'_>], context: Context) -> Option<()> {
        match (words, blocks, context) {
            (["proxy_set_header" | "grpc_set_header", name, value], [], Context::Location)
                if self.request_headers.len() < MAX_PER_KIND =>
            {
                let (name, value) = (
                    name.parse().ok().filter(may_be_edited)?,
                    header_value(value),
                );
                let is_carried_out = value.is_some();
                // Should the rule be served without the value, the client must not supply it.
                self.request_headers.push((name, value.unwrap_or_default()));
                return is_carried_out.then_some(());
            }
            (_, [block], Context::Location | Context::Server)
                if self.redirects.len() < MAX_PER_KIND =>
            {
                self.redirects
                    .push(ConditionalRedirect::read(&block.condition, words)?);
            }
            _ => return None,
        }
        Some(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.request_headers.is_empty() && self.redirects.is_empty()
    }
}

/// Reads the value of a `proxy_set_header`. nginx takes a backslash for an escape.
pub(crate) fn header_value(text: &str) -> Option<Template> {
    Template::parse(text).filter(|_| !text.contains('\\'))
}

/// Returns None unless each gives a header a fixed value, or removes it. A part of them could
/// remove a header that the rest replaces.
fn response_edits(directives: &[Vec<&str>]) -> Option<Vec<Edit>> {
    // nginx reads a star in a name as a wildcard, and `$` and `\` in a value as a variable and an
    // escape.
    let name = |text: &str| {
        HeaderName::try_from(text)
            .ok()
            .filter(|it| may_be_edited(it) && !text.contains(['*', '$']))
    };
    let value = |text: &str| {
        HeaderValue::try_from(text)
            .ok()
            .filter(|_| !text.contains(['$', '\\']))
    };
    // Whatever their order, nginx hides a backend's headers before it adds any.
    let (mut hidden, mut edits) = (Vec::new(), Vec::new());
    for words in directives {
        match words[..] {
            ["proxy_hide_header", header] => hidden.push(Edit::Remove(name(header)?)),
            ["add_header", header, text] | ["add_header", header, text, "always"]
                if !text.is_empty() =>
            {
                edits.push(Edit::Add(name(header)?, value(text)?));
            }
            ["more_clear_headers", ref headers @ ..]
                if headers.iter().all(|it| !it.starts_with('-')) =>
            {
                for header in headers {
                    edits.push(Edit::Remove(name(header)?));
                }
            }
            ["more_set_headers", ref lines @ ..] => {
                for line in lines {
                    edits.push(
                        match line
                            .split_once(':')
                            .map(|(header, text)| (header, text.trim()))?
                        {
                            (header, "") => Edit::Remove(name(header)?),
                            (header, text) => Edit::Set(name(header)?, value(text)?),
                        },
                    );
                }
            }
            _ => return None,
        }
    }
    hidden.append(&mut edits);
    (hidden.len() <= MAX_PER_KIND).then_some(hidden)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OPEN: [&str; 12] = [
        "proxy_set_header X-User $remote_user; proxy_set_header X-Groups ''; proxy_set_header X-Request-ID $req_id;",
        "set $own 1; proxy_set_header Upgrade $http_upgrade;",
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
    const DENYING: [&str; 28] = [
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
        "proxy_set_header X-Country $geoip_country_code;",
        "proxy_set_header Upgrade '';",
        "more_clear_input_headers X-User;",
        "location /admin { access_log off; }",
        "location /api/robots { return 302 /; }",
        "if ($host ~ ^public) { return 302 https://login.test/?rd=$request_uri; }",
        "if ($arg_a) { set $proxy_upstream_name public; }",
        "set $authHeader0 guest;",
        "set $best_http_host inner.test;",
        "set $args '';",
        "rewrite ^/admin(.*)$ $1/ break;",
        "fastcgi_pass other:9000;",
        "limit_except GET { }",
        "add_header X \"open;",
    ];

    fn may_deny(text: &str) -> bool {
        read(text, Context::Location).closing.is_some()
    }

    #[test]
    fn what_is_carried_out_in_one_context_closes_in_another() {
        for (text, closes) in [
            ("proxy_set_header X-User $remote_user;", [false, true, true]),
            ("proxy_set_header X-Real-IP $remote_addr;", [false; 3]),
            (
                "if ($host != a.test) { return 301 https://a.test$request_uri; }",
                [false, false, true],
            ),
            (&"proxy_set_header A b;".repeat(MAX_PER_KIND + 1), [true; 3]),
        ] {
            assert_eq!(
                [Context::Location, Context::Server, Context::Other]
                    .map(|it| read(text, it).closing.is_some()),
                closes,
                "{text}"
            );
        }
    }

    #[test]
    fn a_header_whose_value_is_unknown_is_dropped() {
        let headers = read("proxy_set_header X-User $unknown;", Context::Location)
            .snippet
            .request_headers;
        assert_eq!(
            headers,
            [(HeaderName::from_static("x-user"), Template::default())]
        );
    }

    #[test]
    fn fixed_headers_of_responses_are_carried_out_whole_or_not_at_all() {
        let fixed = "add_header A 'b; c' always; proxy_hide_header A; more_set_headers 'B: 1' 'C:'; more_clear_headers D;";
        let names = ["a", "b", "c", "d", "e"].map(HeaderName::from_static);
        let mut headers =
            http::HeaderMap::from_iter(names.clone().map(|name| (name, HeaderValue::from(0))));
        read(fixed, Context::Location)
            .response_edits
            .iter()
            .for_each(|edit| edit.apply(&mut headers));
        let values = names.map(|name| {
            Vec::from_iter(headers.get_all(name).iter().flat_map(HeaderValue::to_str)).join("|")
        });
        assert_eq!(values, ["b; c", "1", "", "", "0"]);
        for other in [
            "more_set_headers 'Id: $req_id';",
            "more_set_headers -s 404 'A: b';",
            "more_clear_headers -s 404 A;",
            "more_clear_headers 'X-*';",
            "more_set_headers 'Content-Length: 1';",
            "add_header A 'b\r\nC: d';",
            &"add_header A b;".repeat(MAX_PER_KIND),
        ] {
            let reading = read(&[fixed, other].concat(), Context::Location);
            assert!(
                reading.response_edits.is_empty() && reading.ignored.is_some(),
                "{other}"
            );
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
