//! Rules without a host. Nobody owns "any host", so each request belongs to the namespace whose
//! rule took it first.

use std::collections::HashMap;

use keelson_host_claims::{Rank, queue};

use super::Plan;
use crate::SHARE_HOSTS;
use crate::meta::{Problem, includes};
use crate::rule::PathMatch;
use crate::table::{Entry, Host};

/// Rules from before claims were recorded rank the same, so that precedence alone decides among
/// them, as it did.
fn rank(entry: &Entry) -> Rank {
    if entry.since.is_recorded() {
        Rank::asked(entry.since)
    } else {
        Rank::inheritable(Default::default())
    }
}

/// Sets the order of claims where several namespaces have such rules, and reports rules that can
/// get no request.
pub(super) fn arrange(plan: &mut Plan) {
    for host in plan
        .table
        .frontends
        .values_mut()
        .filter_map(|frontend| frontend.hosts.get_mut(""))
    {
        if host
            .entries
            .iter()
            .all(|entry| entry.owner == host.entries[0].owner)
        {
            continue;
        }
        let (mut last, first): (Vec<usize>, Vec<usize>) =
            (0..host.entries.len()).partition(|index| host.entries[*index].is_last_resort);
        host.by_claim = queue(
            first
                .into_iter()
                .map(|index| (rank(&host.entries[index]), index)),
        );
        last = queue(
            last.into_iter()
                .map(|index| (rank(&host.entries[index]), index)),
        );
        host.by_claim.extend(last);
        for entry in shadowed(host) {
            let message = format!(
                "A rule without a host gets no requests: another namespace had its path first. Name a host, or ask that \
                 namespace for the annotation {SHARE_HOSTS}"
            );
            plan.conflicts
                .entry(entry.rule.origin.clone())
                .or_insert_with(|| Problem::new("HostnameConflict", message));
        }
    }
}

/// Returns the entries whose whole path is taken by an earlier rule of another namespace. What
/// regular expressions match is not worked out.
fn shadowed(host: &Host) -> Vec<&Entry> {
    // `first` is keyed by the path and by whether the match is exact.
    let (mut first, mut shadowed) = (HashMap::<(&str, bool), (usize, &Entry)>::new(), Vec::new());
    for (turn, entry) in host
        .by_claim
        .iter()
        .map(|index| &host.entries[*index])
        .enumerate()
    {
        let matcher = &entry.rule.matcher;
        let (path, is_exact) = match &matcher.path {
            PathMatch::Exact(path) => (&**path, true),
            PathMatch::Prefix(path) | PathMatch::Start(path) | PathMatch::StartInAnyCase(path) => {
                (path.trim_end_matches('/'), false)
            }
            PathMatch::Regex(_) => ("", false),
        };
        // The first few segments are enough to find the usual mistakes.
        let prefixes = path
            .match_indices('/')
            .take(8)
            .map(|(at, _)| (&path[..at], false));
        let wider = prefixes
            .chain([(path, false), (path, is_exact)])
            .filter_map(|key| first.get(&key))
            .min_by_key(|it| it.0);
        if let Some((_, earlier)) = wider {
            let is_kept_out =
                earlier.owner != entry.owner && !includes(&earlier.shares, &entry.owner);
            shadowed.extend((is_kept_out && !entry.is_last_resort).then_some(entry));
        }
        let is_plain =
            matcher.method.is_none() && matcher.headers.is_empty() && matcher.query.is_empty();
        if is_plain && !matches!(matcher.path, PathMatch::Regex(_)) {
            first.entry((path, is_exact)).or_insert((turn, entry));
        }
    }
    shadowed
}
