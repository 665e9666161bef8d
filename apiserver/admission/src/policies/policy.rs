//! One policy and one binding, ready to be asked.

use apiserver_expressions::{Compiler, MatchConditions, Names, Variables};
use apiserver_pipeline::Attributes;
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::super::matching::Matcher;
use super::parameters::ParameterKind;

/// What one kind of policies has and the other has not.
pub trait Rules: Send + Sync + 'static {
    /// Their resource, and that of their bindings.
    const POLICIES: &'static str;
    const BINDINGS: &'static str;
    const PATCHES: bool;

    fn compile(spec: &Value, names: Names, variables: &Variables) -> Self;
}

pub struct Policy<R> {
    pub name: String,
    pub(super) matcher: Matcher,
    pub(super) parameters: Option<ParameterKind>,
    /// `failurePolicy: Ignore`: a policy that cannot be evaluated admits the request.
    pub fails_open: bool,
    pub variables: Variables,
    pub conditions: MatchConditions,
    pub rules: R,
}

impl<R: Rules> Policy<R> {
    pub fn new(policy: &Value) -> Policy<R> {
        let spec = policy.sub("spec");
        let fails_open = spec.text("failurePolicy") == "Ignore";
        let names = Names {
            params: spec.present("paramKind"),
            authorizer: true,
            patches: R::PATCHES,
        };
        let variables = Variables::compile(Compiler::new(names), spec.items("variables"));
        Policy {
            name: meta::name(policy).to_owned(),
            matcher: Matcher::of_resources(spec.sub("matchConstraints")),
            parameters: spec
                .present("paramKind")
                .then(|| ParameterKind::new(spec.sub("paramKind"))),
            fails_open,
            conditions: MatchConditions::compile(
                &Compiler::new(names),
                spec.items("matchConditions"),
                fails_open,
            ),
            rules: R::compile(spec, names, &variables),
            variables,
        }
    }
}

pub struct Binding {
    pub name: String,
    /// The policy's name.
    pub policy: String,
    /// None: wherever the policy is about it.
    matcher: Option<Matcher>,
    /// ParamRef
    pub(super) parameters: Value,
    /// What is done about what the policy finds.
    pub actions: Vec<String>,
}

impl Binding {
    pub fn new(binding: &Value) -> Binding {
        let spec = binding.sub("spec");
        Binding {
            name: meta::name(binding).to_owned(),
            policy: spec.text("policyName").to_owned(),
            matcher: spec
                .present("matchResources")
                .then(|| Matcher::of_resources(spec.sub("matchResources"))),
            parameters: spec.sub("paramRef").clone(),
            actions: spec
                .strings("validationActions")
                .map(str::to_owned)
                .collect(),
        }
    }

    pub async fn matches(&self, attributes: &Attributes<'_>) -> Result<bool, StatusError> {
        match &self.matcher {
            Some(matcher) => Ok(matcher.matches(attributes).await?.is_some()),
            None => Ok(true),
        }
    }
}
