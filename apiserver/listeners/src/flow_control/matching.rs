//! Which requests a FlowSchema is about (`k8s.io/apiserver/pkg/util/flowcontrol/rule.go`).

use apiserver_auth::request_info::RequestInfo;
use apiserver_registry::user::User;
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SchemaSpec {
    pub priority_level_configuration: Named,
    pub matching_precedence: i64,
    pub distinguisher_method: Option<Method>,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Method {
    ByUser,
    ByNamespace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Named {
    pub name: String,
    namespace: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<PathRule>,
}

/// Validation has seen to it that only the field of its kind is set.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Subject {
    user: Option<Named>,
    group: Option<Named>,
    service_account: Option<Named>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    cluster_scope: bool,
    #[serde(deserialize_with = "apiserver_validation::fields::null_as_empty")]
    namespaces: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PathRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

impl SchemaSpec {
    pub fn matches(&self, user: &User, info: &RequestInfo<'_>) -> bool {
        self.rules.iter().any(|rule| {
            let covers_request = || match info.path {
                "" => rule.resource_rules.iter().any(|rule| rule.matches(info)),
                _ => rule
                    .non_resource_rules
                    .iter()
                    .any(|rule| rule.matches(info)),
            };
            rule.subjects.iter().any(|subject| subject.matches(user)) && covers_request()
        })
    }
}

fn lists(listed: &[String], value: &str) -> bool {
    listed.iter().any(|one| one == "*" || one == value)
}

impl Subject {
    fn matches(&self, user: &User) -> bool {
        match self {
            Subject {
                user: Some(named), ..
            } => named.name == "*" || named.name == user.name,
            Subject {
                group: Some(named), ..
            } => named.name == "*" || user.in_group(&named.name),
            Subject {
                service_account: Some(named),
                ..
            } => {
                let account = user
                    .name
                    .strip_prefix(User::SERVICE_ACCOUNT)
                    .and_then(|rest| rest.split_once(':'));
                account.is_some_and(|(namespace, name)| {
                    namespace == named.namespace && (named.name == "*" || named.name == name)
                })
            }
            _ => false,
        }
    }
}

impl ResourceRule {
    fn matches(&self, info: &RequestInfo<'_>) -> bool {
        let is_resource = |listed: &String| {
            listed == "*"
                || listed.split_once('/').unwrap_or((listed, ""))
                    == (info.resource, info.subresource)
        };
        lists(&self.verbs, info.verb)
            && lists(&self.api_groups, info.group)
            && self.resources.iter().any(is_resource)
            && if info.namespace.is_empty() {
                self.cluster_scope
            } else {
                lists(&self.namespaces, info.namespace)
            }
    }
}

impl PathRule {
    fn matches(&self, info: &RequestInfo<'_>) -> bool {
        let covers = |url: &String| {
            let directory = url.trim_end_matches('*').trim_end_matches('/');
            url == info.path
                || info
                    .path
                    .strip_prefix(directory)
                    .is_some_and(|rest| rest.starts_with('/'))
        };
        lists(&self.verbs, info.verb) && self.urls.iter().any(covers)
    }
}

#[cfg(test)]
mod tests {
    use apiserver_registry::defaults::flow_control::SCHEMAS;

    use super::*;

    #[test]
    fn the_default_schemas_sort_requests_as_upstreams() {
        let first = |name: &str, group: &str, info: RequestInfo<'_>| {
            let user = User::new(name, &[group, User::AUTHENTICATED]);
            let matches = |schema: &&serde_json::Value| {
                SchemaSpec::deserialize(&schema["spec"])
                    .unwrap()
                    .matches(&user, &info)
            };
            SCHEMAS.iter().find(matches).unwrap()["metadata"]["name"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        let about = |verb, group, resource, subresource, namespace| RequestInfo {
            verb,
            group,
            resource,
            subresource,
            namespace,
            ..RequestInfo::default()
        };
        let lease = || about("update", "coordination.k8s.io", "leases", "", "kube-system");
        let pods = || about("list", "", "pods", "", "");
        let accounts = "system:serviceaccounts";
        assert_eq!(first("admin", User::MASTERS, pods()), "exempt");
        assert_eq!(
            first("ada", "", RequestInfo::of_path("get", "/readyz/etcd")),
            "probes"
        );
        assert_eq!(
            first("ada", "", RequestInfo::of_path("get", "/readyzz")),
            "global-default"
        );
        assert_eq!(
            first("system:kube-scheduler", "", lease()),
            "system-leader-election"
        );
        assert_eq!(first("system:kube-scheduler", "", pods()), "kube-scheduler");
        assert_eq!(
            first("system:node:a", User::NODES, lease()),
            "system-node-high"
        );
        assert_eq!(
            first(
                "system:node:a",
                User::NODES,
                about("patch", "", "nodes", "status", "")
            ),
            "system-node-high"
        );
        assert_eq!(
            first(
                "system:node:a",
                User::NODES,
                about("patch", "", "pods", "status", "a")
            ),
            "system-nodes"
        );
        assert_eq!(
            first("system:serviceaccount:kube-system:x", accounts, pods()),
            "kube-system-service-accounts"
        );
        assert_eq!(
            first("system:serviceaccount:kube-systems:x", accounts, lease()),
            "service-accounts"
        );
    }
}
