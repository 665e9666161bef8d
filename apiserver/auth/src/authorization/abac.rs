//! ABAC: a file with one policy on each line, in upstream's format (`pkg/auth/authorizer/abac`).
//!
//! Unlike upstream, an unknown field or version is an error. Upstream ignores them, so `readOnly`
//! for `readonly` grants writes, and a line with a misspelled `apiVersion` grants everything to
//! everybody.

use std::path::Path;

use apiserver_registry::user::User;
use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use apiserver_validation::fields::{Fields, FieldsMut};
use serde::Deserialize;
use serde_json::Value;

use super::rule::path_covers;
use super::{Authorizer, Decision, Rights, Rule};
use crate::request_info::Attributes;

const VERSION: &str = "abac.authorization.kubernetes.io/v1beta1";
const FIRST_VERSION: &str = "abac.authorization.kubernetes.io/v0";
const READ_VERBS: [&str; 3] = ["get", "list", "watch"];

/// The ABAC authorizer, which allows a request if any policy of its file does.
#[derive(Debug)]
pub(super) struct Abac(Vec<Policy>);

/// One line of the policy file. An empty resource field matches only the empty value, and `*`
/// matches any.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Policy {
    user: String,
    group: String,
    readonly: bool,
    api_group: String,
    resource: String,
    namespace: String,
    non_resource_path: String,
}

/// A policy line in the v1beta1 format, which has its fields under `spec`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Versioned {
    spec: Policy,
}

/// The format of Kubernetes 1.1, in which an empty field matches any value.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Unversioned {
    user: String,
    group: String,
    readonly: bool,
    resource: String,
    namespace: String,
}

impl Abac {
    pub fn load(path: &Path) -> Result<Abac, Error> {
        Abac::parse(&config_file::read_text(path)?).map_err(|problem| Error::in_file(path, problem))
    }

    fn parse(text: &str) -> Result<Abac, String> {
        let mut policies = Vec::new();
        for (index, line) in text.lines().map(str::trim).enumerate() {
            if !line.is_empty() && !line.starts_with('#') {
                policies.push(
                    Policy::parse(line)
                        .map_err(|problem| format!("line {}: {problem}", index + 1))?,
                );
            }
        }
        Ok(Abac(policies))
    }
}

impl Policy {
    fn parse(line: &str) -> Result<Policy, String> {
        let mut object: Value = config_file::from_yaml(line)?;
        if !object.is_object() {
            return Err("expected one JSON object on each line".to_owned());
        }
        let header = (
            object.text("apiVersion").to_owned(),
            object.text("kind").to_owned(),
        );
        if header != (String::new(), String::new()) {
            object.remove_field("apiVersion");
            object.remove_field("kind");
        }
        let policy = match (header.0.as_str(), header.1.as_str()) {
            (VERSION, "Policy") => Versioned::deserialize(object).map(|versioned| versioned.spec),
            (FIRST_VERSION, "Policy") | ("", "") => {
                Unversioned::deserialize(object).map(Policy::from)
            }
            _ => {
                return Err(format!(
                    "expected apiVersion {VERSION:?} and kind \"Policy\""
                ));
            }
        };
        let mut policy = policy.map_err(|error| error.to_string())?;
        // A wildcard does not include anonymous requests.
        if policy.user == "*" || policy.group == "*" {
            (policy.user, policy.group) = (String::new(), User::AUTHENTICATED.to_owned());
        }
        Ok(policy)
    }

    /// Returns true if the policy's user and group, as far as they are set, match this user. A
    /// policy with neither matches nobody.
    fn applies_to(&self, user: &User) -> bool {
        match (self.user.as_str(), self.group.as_str()) {
            ("", "") => false,
            (name, group) => {
                (name.is_empty() || name == user.name) && (group.is_empty() || user.in_group(group))
            }
        }
    }

    fn allows(&self, request: &Attributes<'_>) -> bool {
        if !self.applies_to(request.user) || (self.readonly && !READ_VERBS.contains(&request.verb))
        {
            return false;
        }
        if !request.path.is_empty() {
            return path_covers(&self.non_resource_path, request.path);
        }
        covers(&self.namespace, request.namespace)
            && covers(&self.resource, request.resource)
            && covers(&self.api_group, request.group)
    }
}

/// Returns true if `pattern` is `*` or equals `value`.
fn covers(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

impl From<Unversioned> for Policy {
    fn from(
        Unversioned {
            user,
            group,
            readonly,
            resource,
            namespace,
        }: Unversioned,
    ) -> Policy {
        let or_any = |text: String| {
            if text.is_empty() {
                "*".to_owned()
            } else {
                text
            }
        };
        Policy {
            non_resource_path: if namespace.is_empty() && resource.is_empty() {
                "*"
            } else {
                ""
            }
            .to_owned(),
            group: if user.is_empty() {
                or_any(group)
            } else {
                group
            },
            user,
            readonly,
            api_group: "*".to_owned(),
            resource: or_any(resource),
            namespace: or_any(namespace),
        }
    }
}

impl Authorizer for Abac {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        match self.0.iter().any(|policy| policy.allows(attributes)) {
            true => Decision::Allowed,
            false => Decision::Denied("No policy matched.".to_owned()),
        }
    }

    fn rights(&self, user: &User, namespace: &str) -> Rights {
        let mut rules = Vec::new();
        for policy in self.0.iter().filter(|policy| policy.applies_to(user)) {
            let verbs = if policy.readonly {
                READ_VERBS.map(str::to_owned).to_vec()
            } else {
                vec!["*".to_owned()]
            };
            if !policy.resource.is_empty() && covers(&policy.namespace, namespace) {
                let (api_groups, resources) = (
                    vec![policy.api_group.clone()],
                    vec![policy.resource.clone()],
                );
                rules.push(Rule {
                    verbs: verbs.clone(),
                    api_groups,
                    resources,
                    ..Rule::default()
                });
            }
            if !policy.non_resource_path.is_empty() {
                rules.push(Rule {
                    verbs,
                    non_resource_urls: vec![policy.non_resource_path.clone()],
                    ..Rule::default()
                });
            }
        }
        Rights {
            rules,
            ..Rights::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn line(spec: &str) -> String {
        format!(r#"{{"apiVersion": "{VERSION}", "kind": "Policy", "spec": {spec}}}"#)
    }

    /// `request` is a verb and a path, or a verb, an API group, a resource and a namespace.
    fn allows(text: &str, user: &User, request: &[&str]) -> bool {
        let (verb, group, resource, namespace, path) = match *request {
            [verb, path] => (verb, "", "", "", path),
            [verb, group, resource, namespace] => (verb, group, resource, namespace, ""),
            _ => unreachable!("a request has two or four parts"),
        };
        let request = Attributes {
            user,
            verb,
            group,
            resource,
            subresource: "",
            namespace,
            name: "",
            path,
        };
        Abac::parse(text)
            .expect("a valid file")
            .authorize(&request)
            .is_allowed()
    }

    #[test]
    fn policies_match_as_upstreams() {
        let (bob, anonymous) = (
            User::new("bob", &["dev", User::AUTHENTICATED]),
            User::anonymous(),
        );
        let pods =
            line(r#"{"user": "bob", "namespace": "a", "resource": "pods", "readonly": true}"#);
        let paths = line(r#"{"user": "*", "nonResourcePath": "/logs/*"}"#);
        let both = line(r#"{"user": "bob", "group": "ops", "namespace": "*", "resource": "*"}"#);
        let nobody = line(r#"{"namespace": "*", "resource": "*"}"#);
        let table: [(&str, &User, &[&str], bool); 13] = [
            (&pods, &bob, &["watch", "", "pods", "a"], true),
            (&pods, &bob, &["delete", "", "pods", "a"], false),
            (&pods, &bob, &["list", "", "pods", ""], false),
            (&pods, &bob, &["get", "metrics.k8s.io", "pods", "a"], false),
            (&pods, &bob, &["get", "/api"], false),
            (&paths, &bob, &["post", "/logs/a"], true),
            (&paths, &anonymous, &["get", "/logs/a"], false),
            (&both, &bob, &["get", "", "pods", "a"], false),
            (&nobody, &bob, &["get", "", "pods", "a"], false),
            (r#"{"user": "bob"}"#, &bob, &["post", "/any"], true),
            (
                r#"{"resource": "jobs"}"#,
                &bob,
                &["create", "batch", "jobs", "a"],
                true,
            ),
            (r#"{"resource": "jobs"}"#, &bob, &["get", "/any"], false),
            (
                r#"{"resource": "jobs"}"#,
                &anonymous,
                &["get", "batch", "jobs", "a"],
                false,
            ),
        ];
        for (text, user, request, expected) in table {
            assert_eq!(allows(text, user, request), expected, "{text} {request:?}");
        }
    }

    #[test]
    fn a_mistake_that_would_grant_more_is_an_error_with_its_line() {
        let table = [
            (
                line(r#"{"user": "bob", "readOnly": true}"#),
                "line 3: unknown field `readOnly`",
            ),
            (
                line("{}").replace("v1beta1", "v1"),
                "line 3: expected apiVersion",
            ),
            (
                r#"{"spec": {"user": "bob"}}"#.to_owned(),
                "line 3: unknown field `spec`",
            ),
            (r#"["bob"]"#.to_owned(), "line 3: expected one JSON object"),
        ];
        for (text, expected) in table {
            let problem =
                Abac::parse(&format!("# comment\r\n\r\n{text}\r\n")).expect_err("a mistake");
            assert!(problem.starts_with(expected), "{problem}");
        }
    }

    proptest! {
        #[test]
        fn a_line_that_is_cut_short_is_never_a_policy(name in "[a-z]{1,8}", cut in 1_usize..100) {
            let text = line(&format!(r#"{{"user": "{name}", "resource": "pods", "readonly": true}}"#));
            prop_assert!(Abac::parse(&text).is_ok());
            prop_assert!(Abac::parse(&text[..text.len() - cut]).is_err());
        }
    }
}
