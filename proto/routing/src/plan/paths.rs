//! Ingresses of several namespaces that have the same path on a shared host.

use std::collections::HashMap;
use std::mem::discriminant;

use super::Plan;
use crate::meta::{Kind, Problem};
use crate::rule::PathMatch;

/// Only the first of them gets requests. The others are told.
pub(super) fn report_repeated(plan: &mut Plan) {
    let frontends = plan
        .table
        .frontends
        .values()
        .filter(|frontend| frontend.has_ingresses && !frontend.tls);
    for (name, host) in frontends.flat_map(|frontend| &frontend.hosts) {
        let rules = host
            .entries
            .iter()
            .map(|entry| &entry.rule)
            .filter(|rule| rule.origin.kind == Kind::Ingress);
        let mut first = HashMap::new();
        // A default backend has no length, and is meant to get only what is left.
        for rule in rules
            .filter(|rule| !name.is_empty() && host.entries.len() > 1 && rule.matcher.length > 0)
        {
            let (PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Start(path)) =
                &rule.matcher.path
            else {
                continue;
            };
            let namespace = &rule.origin.key.namespace;
            if *first
                .entry((discriminant(&rule.matcher.path), path))
                .or_insert(namespace)
                != namespace
            {
                let star = if name.starts_with('.') { "*" } else { "" };
                let message = format!(
                    "The path /{} of {star}{name} gets no requests: an Ingress of another namespace has it too",
                    path.trim_start_matches('/')
                );
                plan.conflicts
                    .entry(rule.origin.clone())
                    .or_insert_with(|| Problem::new("PathConflict", message));
            }
        }
    }
}
