//! PolicyRule: one line of what a role allows.

use std::fmt;

use apiserver_validation::fields::Fields;
use serde::Serialize;
use serde_json::Value;

use crate::request_info::Attributes;

/// An RBAC PolicyRule: the verbs that are allowed on some resources or non-resource URLs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    pub verbs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// `pods`, `pods/status`, `*/scale` or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// The names of the objects. An empty list allows every name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// `/healthz`, `/healthz/*` or `*`.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

impl Rule {
    /// The rules of a Role or ClusterRole.
    pub fn of_role(role: &Value) -> Vec<Rule> {
        role.items("rules").iter().map(Rule::of).collect()
    }

    fn of(rule: &Value) -> Rule {
        let list = |field: &str| rule.strings(field).map(str::to_owned).collect();
        Rule {
            verbs: list("verbs"),
            api_groups: list("apiGroups"),
            resources: list("resources"),
            resource_names: list("resourceNames"),
            non_resource_urls: list("nonResourceURLs"),
        }
    }

    /// Returns the rules that allow every verb on every resource and URL.
    pub fn everything() -> [Rule; 2] {
        let all = || vec!["*".to_owned()];
        [
            Rule {
                verbs: all(),
                api_groups: all(),
                resources: all(),
                ..Rule::default()
            },
            Rule {
                verbs: all(),
                non_resource_urls: all(),
                ..Rule::default()
            },
        ]
    }

    pub fn allows(&self, request: &Attributes<'_>) -> bool {
        if !contains_or_wildcard(&self.verbs, request.verb) {
            return false;
        }
        if !request.path.is_empty() {
            return self
                .non_resource_urls
                .iter()
                .any(|url| path_covers(url, request.path));
        }
        contains_or_wildcard(&self.api_groups, request.group)
            && self
                .resources
                .iter()
                .any(|resource| resource_covers(resource, request.resource, request.subresource))
            && (self.resource_names.is_empty()
                || self.resource_names.iter().any(|name| name == request.name))
    }
}

fn contains_or_wildcard(list: &[String], text: &str) -> bool {
    list.iter().any(|item| item == "*" || item == text)
}

/// Returns true if an item of a rule's `resources`, such as `pods/status` or `*/scale`, matches the
/// resource and subresource.
fn resource_covers(rule: &str, resource: &str, subresource: &str) -> bool {
    if rule == "*" || subresource.is_empty() {
        // A resource has a slash in it where it stands for the audience of a token.
        return rule == "*" || rule == resource;
    }
    rule.split_once('/').is_some_and(|(of, rule_subresource)| {
        rule_subresource == subresource && (of == "*" || of == resource)
    })
}

/// Returns true if a rule's URL matches `path`: exactly, or as a prefix if it ends in `*`.
pub(super) fn path_covers(rule: &str, path: &str) -> bool {
    rule == path || (rule.ends_with('*') && path.starts_with(rule.trim_end_matches('*')))
}

/// Formats the rule as upstream's messages do: `{APIGroups:[""], Resources:["pods"], Verbs:["get"
/// "list"]}`.
impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];
        let shown = parts.iter().filter(|(_, list)| !list.is_empty());
        let shown: Vec<String> = shown
            .map(|(name, list)| format!("{name}:{}", quoted(list)))
            .collect();
        write!(formatter, "{{{}}}", shown.join(", "))
    }
}

/// Formats a list of strings as upstream's messages do: `["a" "b"]`.
pub fn quoted(list: &[String]) -> String {
    let list: Vec<String> = list.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", list.join(" "))
}

#[cfg(test)]
mod tests {
    use apiserver_registry::user::User;
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_allow_what_they_say() {
        let user = User::default();
        let ask = |verb, group, resource, subresource, name, path| Attributes {
            user: &user,
            verb,
            group,
            resource,
            subresource,
            namespace: "a",
            name,
            path,
        };
        let pods = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "pods/log", "*/scale"]});
        let named =
            json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "resourceNames": ["x"]});
        let paths = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/logs/*"]});
        let table = [
            (&pods, ask("get", "", "pods", "", "x", ""), true),
            (&pods, ask("list", "", "pods", "", "", ""), false),
            (&pods, ask("get", "apps", "pods", "", "x", ""), false),
            (&pods, ask("get", "", "pods", "log", "x", ""), true),
            (&pods, ask("get", "", "pods", "exec", "x", ""), false),
            (&pods, ask("get", "", "anything", "scale", "x", ""), true),
            (&pods, ask("get", "", "", "", "", "/pods"), false),
            (
                &named,
                ask("delete", "apps", "deployments", "status", "x", ""),
                true,
            ),
            (
                &named,
                ask("delete", "apps", "deployments", "", "y", ""),
                false,
            ),
            (
                &named,
                ask("list", "apps", "deployments", "", "", ""),
                false,
            ),
            (&named, ask("get", "", "", "", "", "/healthz"), false),
            (&paths, ask("get", "", "", "", "", "/healthz"), true),
            (&paths, ask("get", "", "", "", "", "/healthz/ping"), false),
            (&paths, ask("get", "", "", "", "", "/logs/a/b"), true),
            (&paths, ask("post", "", "", "", "", "/logs/a"), false),
            (&paths, ask("get", "", "pods", "", "x", ""), false),
        ];
        for (rule, request, expected) in table {
            assert_eq!(
                Rule::of(rule).allows(&request),
                expected,
                "{rule} {request:?}"
            );
        }
    }

    #[test]
    fn rules_read_as_upstreams() {
        let rule =
            Rule::of(&json!({"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods"]}));
        assert_eq!(
            rule.to_string(),
            r#"{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}"#
        );
    }
}
