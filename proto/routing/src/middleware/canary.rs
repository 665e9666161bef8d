//! An Ingress that takes a part of the requests of another one's paths.

use http::{HeaderMap, HeaderName};

use crate::annotation_reader::Reader;
use crate::budget::{Budget, Regexes};
use crate::rule::TextMatch;

#[derive(Debug)]
pub struct Canary {
    /// Without a value, `always` and `never` decide.
    header: Option<(HeaderName, Option<TextMatch>)>,
    pub cookie: Option<String>,
    /// The canary's share, out of `total`, of the requests that nothing else decides.
    pub weight: u32,
    pub total: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Canary,
    Primary,
    Undecided,
}

impl Choice {
    pub fn named(word: &[u8]) -> Choice {
        match word {
            b"always" => Choice::Canary,
            b"never" => Choice::Primary,
            _ => Choice::Undecided,
        }
    }
}

impl Canary {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Canary> {
        // Served as an ordinary Ingress, a canary with a mistake here could take all requests.
        if !reader.has("canary") || reader.flag("canary") == Some(false) {
            return None;
        }
        let name = reader.take("canary-by-header", "the name of a header", |name| {
            name.replace('_', "-").parse().ok()
        });
        let value = reader.take("canary-by-header-value", "text", |value| {
            Some(TextMatch::Exact(value.to_owned()))
        });
        let pattern = reader.take(
            "canary-by-header-pattern",
            "a regular expression",
            |pattern| {
                Regexes::default()
                    .compile(pattern)
                    .ok()
                    .map(TextMatch::Regex)
            },
        );
        Some(Canary {
            header: name.map(|name| (name, value.or(pattern))),
            cookie: reader.take("canary-by-cookie", "the name of a cookie", |name| {
                Some(name.to_owned())
            }),
            weight: reader.number("canary-weight").unwrap_or(0),
            total: reader.number("canary-weight-total").unwrap_or(0).max(100),
        })
    }

    /// None if the budget does not suffice.
    pub fn by_header(&self, headers: &HeaderMap, budget: &mut Budget) -> Option<Choice> {
        let found = self
            .header
            .as_ref()
            .and_then(|(name, wanted)| Some((headers.get(name)?.as_bytes(), wanted)));
        Some(match found {
            Some((value, None)) => Choice::named(value),
            Some((value, Some(wanted))) if wanted.matches(value, budget)? => Choice::Canary,
            _ => Choice::Undecided,
        })
    }
}
