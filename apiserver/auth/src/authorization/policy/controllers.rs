//! The roles of upstream's controllers, each with its binding.
//!
//! Our own controllers share one identity. These are for those that people install, such as a
//! cloud's controller manager, which count on them being there.

use serde_json::{Value, json};

use super::bindings::binding;
use super::{Seed, Subject, metadata};
use crate::authorization::Rule;

/// The roles of upstream's controllers as text, one paragraph for each.
const TABLE: &str = include_str!("controllers.table");

/// Returns the role and the binding of each upstream controller.
pub(super) fn seeds() -> impl Iterator<Item = Seed> {
    TABLE.split("\n\n").skip(1).flat_map(role)
}

/// Parses a paragraph of the table into a role and its binding. The first line names the role and
/// its subjects, and the rest are rules.
fn role(paragraph: &'static str) -> [Seed; 2] {
    let mut lines = paragraph.lines();
    let mut words = lines.next().unwrap_or_default().split(' ');
    let title = words.next().unwrap_or_default();
    let (namespace, name) = title.split_once('/').unwrap_or(("", title));
    let subject = |name: &'static str| {
        if name.contains(':') {
            Subject::User(name)
        } else {
            Subject::ServiceAccount(name)
        }
    };
    let subjects: Vec<Subject> = words.map(subject).collect();
    let (kind, roles, bindings) = match namespace {
        "" => ("ClusterRole", "clusterroles", "clusterrolebindings"),
        _ => ("Role", "roles", "rolebindings"),
    };
    let role: Value =
        json!({ "metadata": metadata(name), "rules": lines.map(parse_rule).collect::<Vec<_>>() });
    let bound_as = if name.starts_with("system:") {
        name.to_owned()
    } else {
        format!("system::{name}")
    };
    [
        (roles, namespace, role),
        (
            bindings,
            namespace,
            binding(&bound_as, kind, name, &subjects),
        ),
    ]
}

/// Parses a line of comma-separated lists: API groups, resources, verbs, and optionally names.
fn parse_rule(line: &str) -> Rule {
    let item = |item| {
        if item == "core" {
            String::new()
        } else {
            str::to_owned(item)
        }
    };
    let mut lists = line
        .split_whitespace()
        .map(|list| list.split(',').map(item).collect());
    let [api_groups, resources, verbs, resource_names] =
        std::array::from_fn(|_| lists.next().unwrap_or_default());
    Rule {
        verbs,
        api_groups,
        resources,
        resource_names,
        non_resource_urls: Vec::new(),
    }
}
