//! What a Job says of its pods' failures, and of what is enough for its success.

use k8s_openapi::api::batch::v1::{PodFailurePolicyRule, SuccessPolicy};

use super::indexes::Indexes;
use crate::objects::slim::ContainerStatus;
use crate::objects::{Pod, meta, pods};

/// What a failed pod means.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Failure {
    /// One failure more.
    Counts,
    /// It does not count.
    Ignored,
    /// Its index is not tried again.
    FailsIndex,
    /// The Job has failed, and this is why.
    FailsJob(String),
}

/// Evaluates a failed pod by the first rule that matches it.
pub fn evaluate(rules: &[PodFailurePolicyRule], pod: &Pod) -> Failure {
    for (index, rule) in rules.iter().enumerate() {
        let Some(what) = matched(rule, pod) else {
            continue;
        };
        return match rule.action.as_str() {
            "Ignore" => Failure::Ignored,
            "FailIndex" => Failure::FailsIndex,
            "FailJob" => {
                Failure::FailsJob(format!("{what} matching FailJob rule at index {index}"))
            }
            _ => Failure::Counts,
        };
    }
    Failure::Counts
}

/// What of the pod the rule matches, in words.
fn matched(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let key = meta::key(&pod.metadata);
    if let Some(codes) = &rule.on_exit_codes {
        let is_meant = |status: &&ContainerStatus| {
            codes
                .container_name
                .as_ref()
                .is_none_or(|name| *name == status.name)
        };
        let status = pod.status.as_ref()?;
        let statuses = status
            .container_statuses
            .iter()
            .chain(&status.init_container_statuses)
            .flatten();
        return statuses.filter(is_meant).find_map(|status| {
            let code = status.state.as_ref()?.terminated.as_ref()?.exit_code;
            let matches = code != 0 && codes.values.contains(&code) == (codes.operator == "In");
            matches.then(|| {
                format!(
                    "Container {} for pod {key} failed with exit code {code}",
                    status.name
                )
            })
        });
    }
    rule.on_pod_conditions.iter().flatten().find_map(|pattern| {
        let condition = pods::condition(pod, &pattern.type_)?;
        let matches = condition.status == pattern.status.as_deref().unwrap_or("True");
        matches.then(|| format!("Pod {key} has condition {}", pattern.type_))
    })
}

/// Why the Job has succeeded with only these indexes, if it has.
pub fn success(
    policy: Option<&SuccessPolicy>,
    succeeded: &Indexes,
    completions: u32,
) -> Option<String> {
    let rules = policy.iter().flat_map(|policy| &policy.rules);
    let index = rules.into_iter().position(|rule| {
        let required = rule
            .succeeded_indexes
            .as_deref()
            .map(|text| Indexes::parse(text, completions));
        let count = rule
            .succeeded_count
            .and_then(|count| usize::try_from(count).ok());
        match (required, count) {
            (Some(required), count) => {
                succeeded.common(&required) >= count.unwrap_or(required.len())
            }
            (None, Some(count)) => succeeded.len() >= count,
            (None, None) => false,
        }
    })?;
    (succeeded.len() > 0).then(|| format!("Matched rules at index {index}"))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::batch::v1::{
        PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern,
        SuccessPolicyRule,
    };
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    fn failed(code: i32) -> Pod {
        let container = json!({"name": "main", "state": {"terminated": {"exitCode": code}}});
        let conditions =
            (code == 137).then(|| [json!({"type": "DisruptionTarget", "status": "True"})]);
        let status = json!({"containerStatuses": [container], "conditions": conditions});
        object(json!({"metadata": {"name": "work-1", "namespace": "default"}, "status": status}))
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let on_codes = |action: &str, container: Option<&str>, operator: &str, values: &[i32]| {
            PodFailurePolicyRule {
                action: action.to_owned(),
                on_exit_codes: Some(PodFailurePolicyOnExitCodesRequirement {
                    container_name: container.map(str::to_owned),
                    operator: operator.to_owned(),
                    values: values.to_vec(),
                }),
                on_pod_conditions: None,
            }
        };
        let rules = [
            PodFailurePolicyRule {
                action: "Ignore".into(),
                on_exit_codes: None,
                on_pod_conditions: Some(vec![PodFailurePolicyOnPodConditionsPattern {
                    type_: "DisruptionTarget".into(),
                    status: None,
                }]),
            },
            on_codes("FailIndex", Some("other"), "In", &[42]),
            on_codes("FailJob", Some("main"), "In", &[42]),
            on_codes("FailIndex", None, "NotIn", &[1, 42]),
        ];
        let why = "Container main for pod default/work-1 failed with exit code 42 matching FailJob rule at index 2";
        let cases = [
            (137, Failure::Ignored),
            (42, Failure::FailsJob(why.to_owned())),
            (7, Failure::FailsIndex),
            (1, Failure::Counts),
            (0, Failure::Counts),
        ];
        for (code, expected) in cases {
            assert_eq!(evaluate(&rules, &failed(code)), expected, "{code}");
        }
    }

    #[test]
    fn what_is_enough() {
        let rule = |indexes: Option<&str>, count| SuccessPolicyRule {
            succeeded_indexes: indexes.map(str::to_owned),
            succeeded_count: count,
        };
        let policy = SuccessPolicy {
            rules: vec![
                rule(Some("0-2"), Some(2)),
                rule(Some("5"), None),
                rule(None, Some(4)),
            ],
        };
        let cases = [
            ("", None),
            ("0,7", None),
            ("0,2", Some(0)),
            ("5", Some(1)),
            ("6-9", Some(2)),
        ];
        for (succeeded, expected) in cases {
            let told = success(Some(&policy), &Indexes::parse(succeeded, 10), 10);
            assert_eq!(
                told,
                expected.map(|index| format!("Matched rules at index {index}")),
                "{succeeded}"
            );
        }
        assert_eq!(success(None, &Indexes::parse("1", 10), 10), None);
    }
}
