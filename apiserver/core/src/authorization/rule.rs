//! PolicyRule: one line of what a role allows.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

use super::Attributes;
use crate::fields::Fields;

/// Either about resources or about paths that are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    pub verbs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// `pods`, `pods/status`, `*/scale` or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Empty: whatever the name.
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

    /// All there is, and all that there may be.
    pub fn everything() -> [Rule; 2] {
        let all = || vec!["*".to_owned()];
        [
            Rule { verbs: all(), api_groups: all(), resources: all(), ..Rule::default() },
            Rule { verbs: all(), non_resource_urls: all(), ..Rule::default() },
        ]
    }

    pub fn allows(&self, asked: &Attributes<'_>) -> bool {
        if !one_of(&self.verbs, asked.verb) {
            return false;
        }
        if !asked.path.is_empty() {
            return self.non_resource_urls.iter().any(|url| path_covers(url, asked.path));
        }
        one_of(&self.api_groups, asked.group)
            && self.resources.iter().any(|resource| names(resource, asked.resource, asked.subresource))
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|name| name == asked.name))
    }
}

fn one_of(list: &[String], text: &str) -> bool {
    list.iter().any(|item| item == "*" || item == text)
}

fn names(rule: &str, resource: &str, subresource: &str) -> bool {
    if rule == "*" || subresource.is_empty() {
        // A resource has a slash in it where it stands for the audience of a token.
        return rule == "*" || rule == resource;
    }
    rule.split_once('/').is_some_and(|(of, below)| below == subresource && (of == "*" || of == resource))
}

/// A path may end in `*`, which stands for all that follows.
pub(super) fn path_covers(rule: &str, path: &str) -> bool {
    rule == path || (rule.ends_with('*') && path.starts_with(rule.trim_end_matches('*')))
}

/// As upstream writes it in its messages: `{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}`.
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
        let shown: Vec<String> = shown.map(|(name, list)| format!("{name}:{}", quoted(list))).collect();
        write!(formatter, "{{{}}}", shown.join(", "))
    }
}

/// A list of texts as upstream's messages show one: `["a" "b"]`.
pub fn quoted(list: &[String]) -> String {
    let list: Vec<String> = list.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", list.join(" "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::user::User;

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
        let named = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "resourceNames": ["x"]});
        let paths = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/logs/*"]});
        let table = [
            (&pods, ask("get", "", "pods", "", "x", ""), true),
            (&pods, ask("list", "", "pods", "", "", ""), false),
            (&pods, ask("get", "apps", "pods", "", "x", ""), false),
            (&pods, ask("get", "", "pods", "log", "x", ""), true),
            (&pods, ask("get", "", "pods", "exec", "x", ""), false),
            (&pods, ask("get", "", "anything", "scale", "x", ""), true),
            (&pods, ask("get", "", "", "", "", "/pods"), false),
            (&named, ask("delete", "apps", "deployments", "status", "x", ""), true),
            (&named, ask("delete", "apps", "deployments", "", "y", ""), false),
            (&named, ask("list", "apps", "deployments", "", "", ""), false),
            (&named, ask("get", "", "", "", "", "/healthz"), false),
            (&paths, ask("get", "", "", "", "", "/healthz"), true),
            (&paths, ask("get", "", "", "", "", "/healthz/ping"), false),
            (&paths, ask("get", "", "", "", "", "/logs/a/b"), true),
            (&paths, ask("post", "", "", "", "", "/logs/a"), false),
            (&paths, ask("get", "", "pods", "", "x", ""), false),
        ];
        for (rule, asked, expected) in table {
            assert_eq!(Rule::of(rule).allows(&asked), expected, "{rule} {asked:?}");
        }
    }

    #[test]
    fn rules_read_as_upstreams() {
        let rule = Rule::of(&json!({"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods"]}));
        assert_eq!(rule.to_string(), r#"{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}"#);
    }
}
