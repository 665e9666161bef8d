//! The audit Policy (audit.k8s.io/v1): the first rule that matches a request says how much of it is
//! recorded.
//!
//! Matching and validation follow `k8s.io/apiserver/pkg/audit/policy`.

use std::path::Path;

use apiserver_registry::user::User;
use apiserver_validation::config_file;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::request_info::RequestInfo;

pub(super) const API_VERSION: &str = "audit.k8s.io/v1";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// What is recorded of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Detail {
    pub level: Level,
    pub omit_managed_fields: bool,
    /// One bit for each [`Stage`].
    omitted_stages: u8,
}

impl Detail {
    pub fn records(self, stage: Stage) -> bool {
        self.omitted_stages & (1 << stage as u8) == 0
    }
}

/// Unknown fields are refused: a misspelled condition would make its rule match everything.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Policy {
    api_version: String,
    kind: String,
    #[serde(default, rename = "metadata")]
    _metadata: IgnoredAny,
    #[serde(default)]
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

impl Policy {
    /// The policy of a server that has a backend and no `--audit-policy-file`.
    pub fn built_in() -> Policy {
        Policy::parse(include_str!("default-policy.yaml"))
            .expect("a test reads the built-in policy")
    }

    pub fn read(path: &Path) -> Result<Policy, config_file::Error> {
        Policy::parse(&config_file::read_text(path)?)
            .map_err(|problem| config_file::Error::in_file(path, problem))
    }

    fn parse(text: &str) -> Result<Policy, String> {
        let policy: Policy = config_file::from_yaml(text)?;
        if policy.api_version != API_VERSION || policy.kind != "Policy" {
            return Err(format!("expected apiVersion {API_VERSION} and kind Policy"));
        }
        if policy.rules.is_empty() {
            return Err("loaded illegal policy with 0 rules".to_owned());
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.validate()
                .map_err(|problem| format!("rules[{index}].{problem}"))?;
        }
        Ok(policy)
    }

    /// None: the request is not recorded. `user` is the sender, also where it impersonates
    /// somebody.
    pub fn evaluate(&self, user: &User, info: &RequestInfo<'_>) -> Option<Detail> {
        let rule = self.rules.iter().find(|rule| rule.matches(user, info))?;
        let stages = self.omit_stages.iter().chain(&rule.omit_stages);
        Some(Detail {
            level: rule.level.filter(|level| *level != Level::None)?,
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
            omitted_stages: stages.fold(0, |bits, stage| bits | 1 << *stage as u8),
        })
    }
}

/// An empty list is no condition.
fn admits(listed: &[String], value: &str) -> bool {
    listed.is_empty() || listed.iter().any(|one| one == value)
}

impl Rule {
    fn is_about_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn validate(&self) -> Result<(), &'static str> {
        let urls = || self.non_resource_urls.iter().filter(|url| *url != "*");
        let lacks_resources =
            |group: &GroupResources| !group.resource_names.is_empty() && group.resources.is_empty();
        let is_bad_group = |group: &GroupResources| {
            !matches!(group.group.as_str(), "" | "*")
                && !keelson_objects::names::dns1123_subdomain(&group.group).is_empty()
        };
        let problems = [
            (self.level.is_none(), "level: Required value"),
            (
                urls().any(|url| !url.starts_with('/')),
                "nonResourceURLs: non-resource URL rules must begin with a '/' character",
            ),
            (
                urls().any(|url| url.strip_suffix('*').unwrap_or(url).contains('*')),
                "nonResourceURLs: non-resource URL wildcards '*' must be the final character of the rule",
            ),
            (
                !self.non_resource_urls.is_empty() && self.is_about_resources(),
                "nonResourceURLs: rules cannot apply to both regular resources and non-resource URLs",
            ),
            (
                self.resources.iter().any(is_bad_group),
                "resources.group: must be an API group without a version",
            ),
            (
                self.resources.iter().any(lacks_resources),
                "resources.resourceNames: using resourceNames requires at least one resource",
            ),
        ];
        problems
            .into_iter()
            .find(|(is_so, _)| *is_so)
            .map_or(Ok(()), |(_, problem)| Err(problem))
    }

    fn matches(&self, user: &User, info: &RequestInfo<'_>) -> bool {
        let is_in_group = self.user_groups.is_empty()
            || self.user_groups.iter().any(|group| user.in_group(group));
        if !(admits(&self.verbs, info.verb) && admits(&self.users, &user.name) && is_in_group) {
            return false;
        }
        if self.is_about_resources() {
            return info.path.is_empty()
                && admits(&self.namespaces, info.namespace)
                && (self.resources.is_empty()
                    || self.resources.iter().any(|group| group.matches(info)));
        }
        let covers = |url: &String| {
            url.strip_suffix('*')
                .map_or(url == info.path, |start| info.path.starts_with(start))
        };
        self.non_resource_urls.is_empty()
            || (!info.path.is_empty() && self.non_resource_urls.iter().any(covers))
    }
}

impl GroupResources {
    fn matches(&self, info: &RequestInfo<'_>) -> bool {
        let covers = |listed: &String| match listed.split_once('/') {
            None => listed == "*" || (listed == info.resource && info.subresource.is_empty()),
            Some((resource, "*")) => resource == info.resource,
            Some((resource, subresource)) => {
                (resource == "*" || resource == info.resource)
                    && !subresource.is_empty()
                    && subresource == info.subresource
            }
        };
        (self.group == info.group || self.group == "*")
            && (self.resources.is_empty()
                || (admits(&self.resource_names, &info.name) && self.resources.iter().any(covers)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info<'a>(
        verb: &'a str,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
    ) -> RequestInfo<'a> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        RequestInfo {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name: "leader".into(),
            ..RequestInfo::default()
        }
    }

    #[test]
    fn the_built_in_policy_records_changes_without_heartbeats() {
        let (ada, node) = (
            User::new("ada", &[]),
            User::new("system:node:a", &[User::NODES]),
        );
        let table = [
            (&ada, info("delete", "", "secrets", "web"), true),
            (&ada, info("patch", "", "pods/status", "web"), true),
            (&ada, info("get", "", "pods/exec", "web"), true),
            (
                &ada,
                info("delete", "coordination.k8s.io", "leases", "web"),
                true,
            ),
            (&node, info("create", "", "pods", "web"), true),
            (&ada, info("get", "", "pods", "web"), false),
            (
                &ada,
                info(
                    "create",
                    "authorization.k8s.io",
                    "selfsubjectaccessreviews",
                    "",
                ),
                false,
            ),
            (
                &node,
                info("update", "coordination.k8s.io", "leases", "kube-node-lease"),
                false,
            ),
            (&node, info("patch", "", "nodes/status", ""), false),
            (&ada, RequestInfo::of_path("get", "/readyz"), false),
        ];
        let policy = Policy::built_in();
        for (user, info, expected) in table {
            assert_eq!(
                policy.evaluate(user, &info).is_some(),
                expected,
                "{} {info:?}",
                user.name
            );
        }
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let text = "\u{feff}apiVersion: audit.k8s.io/v1 # required\r\nkind: Policy\r\nomitStages: [RequestReceived]\r\nrules:\r\n\r\n\
            - {level: RequestResponse, resources: [{group: '', resources: [pods]}], omitStages: [Panic]}\r\n\
            - {level: None, resources: [{resources: [configmaps], resourceNames: [leader]}]}\r\n\
            - {level: None, userGroups: [people], nonResourceURLs: ['/api*', /version]}\r\n\
            - {level: Request, namespaces: [kube-system], resources: [{resources: ['pods/*', '*/scale']}]}\r\n\
            - level: Metadata\r\n";
        let (policy, ada) = (
            Policy::parse(text).expect("a policy"),
            User::new("ada", &["people"]),
        );
        let table = [
            (info("get", "", "pods", "a"), Some(Level::RequestResponse)),
            (
                info("get", "", "pods/log", "kube-system"),
                Some(Level::Request),
            ),
            (
                info("get", "", "replicationcontrollers/scale", "kube-system"),
                Some(Level::Request),
            ),
            (info("get", "", "pods/log", "a"), Some(Level::Metadata)),
            (info("get", "", "configmaps", "a"), None),
            (RequestInfo::of_path("get", "/apis/apps"), None),
            (
                RequestInfo::of_path("get", "/versions"),
                Some(Level::Metadata),
            ),
        ];
        for (info, expected) in table {
            assert_eq!(
                policy.evaluate(&ada, &info).map(|detail| detail.level),
                expected,
                "{info:?}"
            );
        }
        let detail = policy
            .evaluate(&ada, &info("get", "", "pods", "a"))
            .expect("recorded");
        let stages = [
            Stage::RequestReceived,
            Stage::ResponseComplete,
            Stage::Panic,
        ];
        assert_eq!(
            stages.map(|stage| detail.records(stage)),
            [false, true, false]
        );
    }

    #[test]
    fn mistakes_are_named() {
        let table = [
            ("[]", "loaded illegal policy with 0 rules"),
            ("[{level: None, user: [a]}]", "unknown field `user`"),
            ("[{level: All}]", "unknown variant `All`"),
            (
                "[{level: None}, {verbs: [get]}]",
                "rules[1].level: Required value",
            ),
            (
                "[{level: None, nonResourceURLs: ['/a*/b']}]",
                "must be the final character",
            ),
            (
                "[{level: None, resources: [{group: apps/v1}]}]",
                "without a version",
            ),
        ];
        for (rules, expected) in table {
            let problem = Policy::parse(&format!(
                "{{apiVersion: {API_VERSION}, kind: Policy, rules: {rules}}}"
            ))
            .unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
