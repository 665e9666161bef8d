//! A redirect of the requests for one host or scheme, as from `www.` to the bare domain.

use http::StatusCode;

use crate::template::{Template, Variables};

/// The gateway reads these as nginx does. A path has many spellings, so a condition on one is not
/// carried out.
const OF_THE_ADDRESS: [&str; 5] = [
    "$host",
    "$http_host",
    "$scheme",
    "$pass_access_scheme",
    "$http_x_forwarded_proto",
];

#[derive(Debug)]
pub struct ConditionalRedirect {
    variable: Template,
    is_equal: bool,
    value: String,
    pub code: StatusCode,
    pub url: Template,
}

impl ConditionalRedirect {
    /// Reads the words of an `if`, and those of a `return` or a `rewrite` in its block.
    pub(super) fn read(condition: &[&str], directive: &[&str]) -> Option<ConditionalRedirect> {
        let &[variable, operator @ ("=" | "!="), value] = condition else {
            return None;
        };
        let (code, url) = match *directive {
            [
                "return",
                code @ ("301" | "302" | "303" | "307" | "308"),
                url,
            ] => (code, url.to_owned()),
            ["rewrite", from, to, "permanent"] => ("301", rewritten(from, to)?),
            ["rewrite", from, to, "redirect"] | ["rewrite", from, to] => {
                ("302", rewritten(from, to)?)
            }
            _ => return None,
        };
        let is_absolute = ["http://", "https://", "$scheme://"]
            .iter()
            .any(|start| url.starts_with(start));
        (is_absolute && OF_THE_ADDRESS.contains(&variable) && !value.contains(['$', '\\']))
            .then_some(ConditionalRedirect {
                variable: Template::parse(variable)?,
                is_equal: operator == "=",
                value: value.to_owned(),
                code: code.parse().ok()?,
                url: Template::parse(&url)?,
            })
    }

    pub fn applies(&self, variables: &Variables<'_>) -> bool {
        // Only X-Forwarded-Proto can be empty. Without the load balancer that the snippet expects,
        // HTTPS would be redirected for ever.
        let value = self
            .variable
            .expand(variables)
            .filter(|value| !value.is_empty());
        (value
            .as_deref()
            .unwrap_or(if variables.https { "https" } else { "http" })
            == self.value)
            == self.is_equal
    }
}

/// Returns the URL that a `rewrite` of every path leads to. It keeps the query, unless it ends in
/// `?`.
fn rewritten(from: &str, to: &str) -> Option<String> {
    let url = match from.trim_start_matches('^').trim_end_matches('$') {
        "" if from == "^" => to.to_owned(),
        "(.*)" => to.replace("$1", "${uri}"),
        "/(.*)" => to.replace("/$1", "${uri}"),
        _ => return None,
    };
    match url.split_once('?') {
        Some((bare, "")) => Some(bare.to_owned()),
        Some(_) => None,
        None if url.contains("$request_uri") => Some(url),
        None => Some(url + "$is_args$args"),
    }
}
