//! Whether somebody who hands out rights has them.
//!
//! Rules are broken down to single rights (one verb on one resource of one group), and each must be
//! covered by one of the rules that the giver has.

use std::collections::{BTreeMap, BTreeSet};

use super::Rule;
use super::rule::path_covers;

/// The most single rights that one check expands its rules into.
const MAX_SINGLE_RIGHTS: usize = 50_000;

/// The error for rules that expand into too many single rights to be checked.
#[derive(Debug, PartialEq, Eq)]
pub struct TooMany;

/// Returns the rights in `wanted` that `held` does not cover, merged by verb. An empty result means
/// that there is no escalation.
pub fn missing(held: &[Rule], wanted: &[Rule]) -> Result<Vec<Rule>, TooMany> {
    if wanted
        .iter()
        .map(count_single_rights)
        .fold(0, usize::saturating_add)
        > MAX_SINGLE_RIGHTS
    {
        return Err(TooMany);
    }
    let rights = wanted.iter().flat_map(break_down);
    Ok(compact(rights.filter(|right| {
        !held.iter().any(|rule| covers(rule, right))
    })))
}

/// Returns how many rights [`break_down`] would make of the rule.
fn count_single_rights(rule: &Rule) -> usize {
    let product = |lists: &[usize]| {
        lists
            .iter()
            .fold(1usize, |product, length| product.saturating_mul(*length))
    };
    let verbs = rule.verbs.len();
    product(&[
        rule.api_groups.len(),
        rule.resources.len(),
        verbs,
        rule.resource_names.len().max(1),
    ])
    .saturating_add(product(&[rule.non_resource_urls.len(), verbs]))
}

/// Expands a rule into single rights: one verb on one group, resource and name, or on one URL.
fn break_down(rule: &Rule) -> Vec<Rule> {
    let one = |text: &String| vec![text.clone()];
    let mut rights = Vec::new();
    for verb in &rule.verbs {
        for group in &rule.api_groups {
            for resource in &rule.resources {
                let right = Rule {
                    verbs: one(verb),
                    api_groups: one(group),
                    resources: one(resource),
                    ..Rule::default()
                };
                if rule.resource_names.is_empty() {
                    rights.push(right);
                    continue;
                }
                rights.extend(rule.resource_names.iter().map(|name| Rule {
                    resource_names: one(name),
                    ..right.clone()
                }));
            }
        }
        let urls = rule.non_resource_urls.iter();
        rights.extend(urls.map(|url| Rule {
            verbs: one(verb),
            non_resource_urls: one(url),
            ..Rule::default()
        }));
    }
    rights
}

/// Returns true if the rule `held` includes the single right `right`.
fn covers(held: &Rule, right: &Rule) -> bool {
    let all = |held: &[String], wanted: &[String]| {
        wanted
            .iter()
            .all(|wanted| held.iter().any(|held| held == "*" || held == wanted))
    };
    let resource = |wanted: &String| {
        let wildcard = wanted
            .split_once('/')
            .map(|(_, subresource)| format!("*/{subresource}"));
        held.resources
            .iter()
            .any(|held| held == "*" || held == wanted || Some(held) == wildcard.as_ref())
    };
    let url = |wanted: &String| {
        held.non_resource_urls
            .iter()
            .any(|held| path_covers(held, wanted))
    };
    all(&held.verbs, &right.verbs)
        && all(&held.api_groups, &right.api_groups)
        && right.resources.iter().all(resource)
        && right.non_resource_urls.iter().all(url)
        && (held.resource_names.is_empty()
            || !right.resource_names.is_empty()
                && right
                    .resource_names
                    .iter()
                    .all(|wanted| held.resource_names.contains(wanted)))
}

/// Merges rights that differ only in their verbs into one rule.
fn compact(rights: impl Iterator<Item = Rule>) -> Vec<Rule> {
    let mut verbs: BTreeMap<[Vec<String>; 4], BTreeSet<String>> = BTreeMap::new();
    for right in rights {
        let about = [
            right.api_groups,
            right.resources,
            right.resource_names,
            right.non_resource_urls,
        ];
        verbs.entry(about).or_default().extend(right.verbs);
    }
    let rule = |([api_groups, resources, resource_names, non_resource_urls], verbs): (
        [Vec<String>; 4],
        BTreeSet<String>,
    )| {
        Rule {
            verbs: verbs.into_iter().collect(),
            api_groups,
            resources,
            resource_names,
            non_resource_urls,
        }
    };
    verbs.into_iter().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(rules: Value) -> Vec<Rule> {
        Rule::of_role(&json!({ "rules": rules }))
    }

    #[test]
    fn what_is_missing_is_told_in_short() {
        let held = rules(json!([
            {"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "*/status"]},
            {"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine"]},
            {"verbs": ["get"], "nonResourceURLs": ["/logs/*"]},
        ]));
        let table = [
            (
                json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["pods", "nodes/status"]}]),
                vec![],
            ),
            (
                json!([{"verbs": ["get", "watch", "delete"], "apiGroups": [""], "resources": ["pods"]}]),
                vec![r#"{APIGroups:[""], Resources:["pods"], Verbs:["delete" "watch"]}"#],
            ),
            (
                json!([{"verbs": ["*"], "apiGroups": ["apps"], "resources": ["*"]}]),
                vec![r#"{APIGroups:["apps"], Resources:["*"], Verbs:["*"]}"#],
            ),
            (
                json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine", "x"]}]),
                vec![
                    r#"{APIGroups:[""], Resources:["secrets"], ResourceNames:["x"], Verbs:["get"]}"#,
                ],
            ),
            (
                json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]),
                vec![r#"{APIGroups:[""], Resources:["secrets"], Verbs:["get"]}"#],
            ),
            (
                json!([{"verbs": ["get"], "nonResourceURLs": ["/logs/a", "/metrics"]}]),
                vec![r#"{NonResourceURLs:["/metrics"], Verbs:["get"]}"#],
            ),
        ];
        for (wanted, expected) in table {
            let found = missing(&held, &rules(wanted.clone())).expect("few");
            let found: Vec<String> = found.iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{wanted}");
        }
    }

    #[test]
    fn a_role_cannot_make_the_question_endless() {
        let many: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
        let wanted = rules(json!([{"verbs": many, "apiGroups": many, "resources": many}]));
        assert_eq!(missing(&[], &wanted), Err(TooMany));
    }
}
