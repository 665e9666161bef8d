//! `rewrite [stop|continue] name [TYPE] FROM TO [answer ...]`: a name that is resolved as another.
//!
//! A response always has the name that was asked for, as with `answer auto`, because most resolvers
//! reject any other.

use std::net::IpAddr;

use regex::{Regex, RegexBuilder};

use crate::names;
use crate::problems::Problems;
use crate::syntax::Directive;

/// Every query is matched against the expressions of its zone, so their number and size are small.
const MAX_EXPRESSIONS: usize = 100;
const MAX_EXPRESSION_BYTES: usize = 128 << 10;
const MAX_GROUPS: usize = 32;
const MAX_FRAGMENT_BYTES: usize = 255;
const USAGE: &str =
    "expected `rewrite name [exact|prefix|suffix|substring|regex] FROM TO [answer auto]`";

pub struct Rewrite {
    from: Pattern,
    to: String,
    /// Later rules apply to the result.
    pub continues: bool,
}

enum Pattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Substring(String),
    Expression(Regex),
}

impl Rewrite {
    /// `expressions` counts for the whole ConfigMap.
    pub fn read(
        directive: &Directive<'_>,
        expressions: &mut usize,
        problems: &mut Problems,
    ) -> Result<Rewrite, String> {
        // A block only spreads the words of one rule over several lines.
        let inner = directive.children().iter().flat_map(|line| &line.words);
        let words: Vec<&str> = directive
            .words
            .iter()
            .skip(1)
            .chain(inner)
            .copied()
            .collect();
        let (continues, words) = match &words[..] {
            ["continue", rest @ ..] => (true, rest),
            ["stop", rest @ ..] | rest => (false, rest),
        };
        let (kind, from, to, answers) = match words {
            [
                "name",
                kind @ ("exact" | "prefix" | "suffix" | "substring" | "regex"),
                rest @ ..,
            ] => match rest {
                [from, to, answers @ ..] => (*kind, *from, *to, answers),
                _ => return Err(USAGE.to_owned()),
            },
            ["name", from, to, answers @ ..] => ("exact", *from, *to, answers),
            ["name", ..] | [] => return Err(USAGE.to_owned()),
            _ => return Err("only `rewrite name` is supported".to_owned()),
        };
        if to.parse::<IpAddr>().is_ok() {
            return Err("the target must be a name: use `hosts` for an address".to_owned());
        }
        if rewrites_values(answers)? {
            problems.mistake(
                directive.line,
                "the name is rewritten, but `answer value` is not supported",
            );
        }
        let (from, to) = match kind {
            "exact" => (Pattern::Exact(names::name(from)?), names::name(to)?),
            "prefix" => (Pattern::Prefix(fragment(from)?), fragment(to)?),
            "suffix" => (Pattern::Suffix(fragment(from)?), fragment(to)?),
            "substring" => (Pattern::Substring(fragment(from)?), fragment(to)?),
            _ => (
                Pattern::Expression(expression(from, to, expressions)?),
                names::with_final_dot(to),
            ),
        };
        Ok(Rewrite {
            from,
            to,
            continues,
        })
    }

    pub fn is_exact(&self) -> bool {
        matches!(self.from, Pattern::Exact(_))
    }

    /// Returns the new name, or `None` if the rule does not match or its result is no name.
    pub fn apply(&self, name: &str) -> Option<String> {
        let to = &self.to;
        let rewritten = match &self.from {
            Pattern::Exact(from) => (name == from).then(|| to.clone())?,
            Pattern::Prefix(from) => format!("{to}{}", name.strip_prefix(from)?),
            Pattern::Suffix(from) => format!("{}{to}", name.strip_suffix(from)?),
            Pattern::Substring(from) => name.contains(from).then(|| name.replace(from, to))?,
            Pattern::Expression(from) => {
                let groups = from.captures(name)?;
                substitute(
                    to,
                    groups
                        .iter()
                        .map(|group| group.map_or("", |group| group.as_str())),
                )
            }
        };
        names::is_valid(&rewritten).then_some(rewritten)
    }
}

/// Checks the rules for the response, and returns true if one is for the data of records.
fn rewrites_values(mut words: &[&str]) -> Result<bool, String> {
    let mut has_values = false;
    loop {
        words = match words {
            [] => return Ok(has_values),
            ["answer", "auto", rest @ ..] | ["answer", "name", _, _, rest @ ..] => rest,
            ["answer", "value", _, _, rest @ ..] => {
                has_values = true;
                rest
            }
            _ => return Err(USAGE.to_owned()),
        };
    }
}

/// CoreDNS ends even a prefix and a substring with a dot, so they match only up to the end of a
/// label.
fn fragment(text: &str) -> Result<String, String> {
    let is_valid =
        (1..=MAX_FRAGMENT_BYTES).contains(&text.len()) && text.bytes().all(names::is_name_byte);
    if is_valid {
        Ok(names::with_final_dot(text))
    } else {
        Err(format!("{text:?} is not a part of a DNS name"))
    }
}

fn expression(pattern: &str, replacement: &str, count: &mut usize) -> Result<Regex, String> {
    *count += 1;
    if *count > MAX_EXPRESSIONS {
        return Err(format!(
            "the ConfigMap has more than {MAX_EXPRESSIONS} regular expressions"
        ));
    }
    let mut builder = RegexBuilder::new(&keelson_formats::go_regex::translated(pattern));
    let built = builder
        .size_limit(MAX_EXPRESSION_BYTES)
        .dfa_size_limit(MAX_EXPRESSION_BYTES)
        .build();
    let regex = built.map_err(|error| {
        let text = error.to_string();
        format!(
            "invalid regular expression: {}",
            text.lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ")
        )
    })?;
    if regex.captures_len() - 1 > MAX_GROUPS {
        return Err(format!(
            "the regular expression has more than {MAX_GROUPS} groups"
        ));
    }
    if !names::is_valid(&substitute(
        replacement,
        std::iter::repeat_n("x", regex.captures_len()),
    )) {
        return Err(format!(
            "{replacement:?} is not a name with groups of the expression, such as {{1}}"
        ));
    }
    Ok(regex)
}

fn substitute<'a>(replacement: &str, groups: impl Iterator<Item = &'a str>) -> String {
    let groups = Vec::from_iter(groups);
    let mut pieces = replacement.split('{');
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let known = piece
            .split_once('}')
            .and_then(|(number, rest)| Some([*groups.get(number.parse::<usize>().ok()?)?, rest]));
        result.extend(known.unwrap_or(["{", piece]));
    }
    result
}
