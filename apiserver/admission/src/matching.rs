//! Which requests a webhook or a policy is about: rules over resources, labels of the object and of
//! its namespace.

use std::sync::Arc;

use apiserver_pipeline::{Attributes, Operation};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use keelson_objects::selector::label;
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::assumed;

const CONFIGURATIONS: &str = "admissionregistration.k8s.io";

/// What admission is configured by. No webhook and no policy hears of it, so that a bad one can
/// always be removed.
pub fn is_configuration(kind: &Kind) -> bool {
    kind.group == CONFIGURATIONS
}

/// The criteria of one webhook, policy or binding, ready to be asked.
pub struct Matcher {
    /// None: all resources.
    rules: Option<Vec<Rule>>,
    excluded: Vec<Rule>,
    namespaces: Selector,
    objects: Selector,
    /// A rule for one version of a resource also speaks of its other versions.
    is_equivalent: bool,
}

type Selector = Result<label::Selector, label::Error>;

impl Matcher {
    /// Builds the matcher of one webhook in a webhook configuration. A webhook without rules is
    /// never called.
    pub fn of_webhook(webhook: &Value) -> Matcher {
        Matcher {
            rules: Some(rules(webhook, "rules")),
            ..Matcher::of_selectors(webhook)
        }
    }

    /// Builds the matcher for the MatchResources of a policy or a binding. Without rules, every
    /// resource matches.
    pub fn of_resources(resources: &Value) -> Matcher {
        let rules_of = |field| rules(resources, field);
        Matcher {
            rules: Some(rules_of("resourceRules")).filter(|rules| !rules.is_empty()),
            excluded: rules_of("excludeResourceRules"),
            ..Matcher::of_selectors(resources)
        }
    }

    fn of_selectors(criteria: &Value) -> Matcher {
        let selector = |field: &str| match criteria.sub(field) {
            Value::Null => Ok(label::Selector::everything()),
            selector => label::Selector::from_value(selector),
        };
        Matcher {
            rules: None,
            excluded: Vec::new(),
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
            is_equivalent: criteria.text("matchPolicy") != "Exact",
        }
    }

    /// The kind as which the object is to be shown, which is another version's where only that is
    /// asked for. None: the request is none of its business.
    pub async fn matches(
        &self,
        attributes: &Attributes<'_>,
    ) -> Result<Option<Arc<Kind>>, StatusError> {
        if self.find(&self.excluded, attributes).is_some() {
            return Ok(None);
        }
        let kind = match &self.rules {
            None => attributes.kind.clone(),
            Some(rules) => match self.find(rules, attributes) {
                Some(kind) => kind,
                None => return Ok(None),
            },
        };
        let is_selected =
            self.selects_object(attributes)? && self.selects_namespace(attributes).await?;
        Ok(is_selected.then_some(kind))
    }

    fn find(&self, rules: &[Rule], attributes: &Attributes<'_>) -> Option<Arc<Kind>> {
        let asked = (
            attributes.operation,
            attributes.subresource,
            attributes.name,
        );
        let matches = |kind: &Kind| rules.iter().any(|rule| rule.matches(kind, asked));
        if rules.is_empty() || matches(attributes.kind) {
            return (!rules.is_empty()).then(|| attributes.kind.clone());
        }
        let kinds = attributes.cluster.registry().present();
        let mut others = kinds.other_versions(attributes.kind);
        if self.is_equivalent {
            others.find(|other| matches(other)).cloned()
        } else {
            None
        }
    }

    /// Either state of the object may have the labels.
    fn selects_object(&self, attributes: &Attributes<'_>) -> Result<bool, StatusError> {
        let selector = usable(&self.objects)?;
        let matches = |object: &Value| !object.is_null() && selector.matches(object);
        Ok(selector.is_everything()
            || matches(attributes.object)
            || attributes.old_object.is_some_and(matches))
    }

    /// What is in no namespace is not kept from anybody by this selector.
    async fn selects_namespace(&self, attributes: &Attributes<'_>) -> Result<bool, StatusError> {
        let selector = usable(&self.namespaces)?;
        let is_namespace =
            attributes.kind.group.is_empty() && attributes.kind.resource == "namespaces";
        let name = if is_namespace {
            attributes.name
        } else {
            attributes.namespace
        };
        if selector.is_everything() || name.is_empty() {
            return Ok(true);
        }
        let is_written = matches!(attributes.operation, Operation::Create | Operation::Update);
        if is_namespace && attributes.subresource.is_empty() && is_written {
            return Ok(selector.matches(&*attributes.object));
        }
        let namespace = assumed::find(attributes.cluster, ("", "namespaces"), "", name).await?;
        let missing = || {
            StatusError::not_found(
                &keelson_objects::status::GroupResource::new("", "namespaces"),
                name,
            )
        };
        Ok(selector.matches(&*namespace.ok_or_else(missing)?))
    }
}

fn usable(selector: &Selector) -> Result<&label::Selector, StatusError> {
    selector.as_ref().map_err(StatusError::internal)
}

/// RuleWithOperations, with the names that a policy's may have beside.
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Resource and subresource.
    resources: Vec<(String, String)>,
    scope: String,
    names: Vec<String>,
}

fn rules(criteria: &Value, field: &str) -> Vec<Rule> {
    criteria.items(field).iter().map(Rule::new).collect()
}

impl Rule {
    fn new(rule: &Value) -> Rule {
        let list = |field: &str| rule.strings(field).map(str::to_owned).collect();
        let parts = |entry: &str| {
            let (resource, subresource) = entry.split_once('/').unwrap_or((entry, ""));
            (resource.to_owned(), subresource.to_owned())
        };
        Rule {
            operations: list("operations"),
            groups: list("apiGroups"),
            versions: list("apiVersions"),
            resources: rule.strings("resources").map(parts).collect(),
            scope: rule.text("scope").to_owned(),
            names: list("resourceNames"),
        }
    }

    fn matches(
        &self,
        kind: &Kind,
        (operation, subresource, name): (Operation, &str, &str),
    ) -> bool {
        let is = |wanted: &str, given: &str| wanted == "*" || wanted == given;
        let any = |list: &[String], given: &str| list.iter().any(|wanted| is(wanted, given));
        let in_scope = match self.scope.as_str() {
            "Namespaced" => kind.namespaced(),
            "Cluster" => !kind.namespaced(),
            _ => true,
        };
        in_scope
            && any(&self.operations, operation.name())
            && any(&self.groups, &kind.group)
            && any(&self.versions, &kind.version)
            && self
                .resources
                .iter()
                .any(|(main, sub)| is(main, &kind.resource) && is(sub, subresource))
            && (self.names.is_empty() || self.names.iter().any(|wanted| wanted == name))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_match_what_they_name() {
        let pods = Kind::new("", "v1", "Pod", "pods");
        let nodes = Kind::new("", "v1", "Node", "nodes").cluster_scoped();
        let deployments = Kind::new("apps", "v1", "Deployment", "deployments");
        let rule = |resources: &[&str], scope: &str, names: &[&str]| {
            Rule::new(
                &json!({"operations": ["CREATE", "UPDATE"], "apiGroups": ["", "apps"], "apiVersions": ["v1"],
                "resources": resources, "scope": scope, "resourceNames": names}),
            )
        };
        let table = [
            (rule(&["pods"], "*", &[]), &pods, "", true),
            (rule(&["pods"], "*", &[]), &pods, "status", false),
            (rule(&["pods/status"], "*", &[]), &pods, "status", true),
            (rule(&["pods/*"], "*", &[]), &pods, "", true),
            (rule(&["*"], "*", &[]), &pods, "status", false),
            (rule(&["*/*"], "*", &[]), &deployments, "status", true),
            (rule(&["*/scale"], "*", &[]), &deployments, "scale", true),
            (rule(&["*"], "Namespaced", &[]), &nodes, "", false),
            (rule(&["*"], "Cluster", &[]), &nodes, "", true),
            (rule(&["*"], "Cluster", &[]), &pods, "", false),
            (rule(&["*"], "*", &["web"]), &pods, "", true),
            (rule(&["*"], "*", &["other"]), &pods, "", false),
        ];
        for (index, (rule, kind, subresource, expected)) in table.iter().enumerate() {
            assert_eq!(
                rule.matches(kind, (Operation::Create, subresource, "web")),
                *expected,
                "case {index}"
            );
            assert!(!rule.matches(kind, (Operation::Delete, subresource, "web")));
        }
    }
}
