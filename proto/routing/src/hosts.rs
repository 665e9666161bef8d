//! Host names and wildcards as sets of names, and the search for the smallest set that has a name.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Reach {
    Exact,
    /// One more label, which is all that a wildcard of an Ingress stands for.
    Children,
    /// Two or more. A wildcard of Gateway API, and a reserved domain, stand for these too.
    Deeper,
}

/// A set of host names. Two such sets are either disjoint, or one contains the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Pattern<'a> {
    pub reach: Reach,
    /// For a wildcard, what follows the star.
    pub name: &'a str,
}

impl<'a> Pattern<'a> {
    pub fn exact(name: &'a str) -> Pattern<'a> {
        Pattern {
            reach: Reach::Exact,
            name,
        }
    }

    /// The narrowest set that a host stands for.
    pub fn of(host: &'a str) -> Pattern<'a> {
        host.strip_prefix('*')
            .map_or(Pattern::exact(host), |name| Pattern {
                reach: Reach::Children,
                name,
            })
    }

    /// All sets that it stands for. `is_deep` says whether a wildcard stands for any number of
    /// labels.
    pub fn all_of(host: &'a str, is_deep: bool) -> impl Iterator<Item = Pattern<'a>> {
        let first = Pattern::of(host);
        let deeper = (is_deep && first.reach == Reach::Children).then_some(Pattern {
            reach: Reach::Deeper,
            ..first
        });
        [first].into_iter().chain(deeper)
    }

    /// The other sets that contain this one, the smallest first. Each has a shorter name.
    pub fn covers(self) -> impl Iterator<Item = Pattern<'a>> {
        let suffixes = self
            .name
            .match_indices('.')
            .filter(|(at, _)| *at > 0)
            .map(move |(at, _)| &self.name[at..]);
        suffixes.enumerate().map(move |(count, name)| {
            let is_parent = count == 0 && self.reach == Reach::Exact;
            Pattern {
                reach: if is_parent {
                    Reach::Children
                } else {
                    Reach::Deeper
                },
                name,
            }
        })
    }
}

impl fmt::Display for Pattern<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}{}",
            ["", "*", "**"][self.reach as usize],
            self.name
        )
    }
}

/// The hosts of an Ingress's `spec.tls`.
pub(crate) struct TlsHosts<'a>(HashSet<&'a str>);

impl<'a> TlsHosts<'a> {
    pub fn new(hosts: impl Iterator<Item = &'a str>) -> Self {
        TlsHosts(hosts.map(|host| host.trim_start_matches('*')).collect())
    }

    /// Whether they have the host itself, or the wildcard one label above it.
    pub fn cover(&self, host: &str) -> bool {
        self.0.contains(host)
            || host
                .find('.')
                .is_some_and(|dot| self.0.contains(&host[dot..]))
    }
}

#[derive(Debug)]
pub(crate) struct ByPattern<T>([HashMap<Arc<str>, T>; 3]);

impl<T> Default for ByPattern<T> {
    fn default() -> Self {
        ByPattern(Default::default())
    }
}

impl<T> ByPattern<T> {
    pub fn insert(&mut self, pattern: Pattern<'_>, value: T) {
        self.0[pattern.reach as usize].insert(pattern.name.into(), value);
    }

    pub fn exact(&self) -> impl Iterator<Item = (&str, &T)> {
        self.0[Reach::Exact as usize]
            .iter()
            .map(|(name, value)| (&**name, value))
    }

    /// Returns the value of the smallest set that contains the pattern, which may be the pattern
    /// itself.
    pub fn find(&self, pattern: Pattern<'_>) -> Option<&T> {
        [pattern]
            .into_iter()
            .chain(pattern.covers())
            .find_map(|it| self.0[it.reach as usize].get(it.name))
    }
}
