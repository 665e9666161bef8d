//! PodTolerationRestriction: pods get default tolerations, and may have only allowed ones.
//! Annotations of the namespace take the place of the cluster's settings.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::pods::qos;
use apiserver_validation::pods::tolerations::validate_tolerations;
use apiserver_validation::{Errors, Path};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_objects::{field, meta};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::configuration::Configuration;
use super::tolerations::{covers, merged};
use super::{forbidden, is_pod_write, namespace_of};

const VERSION: &str = "podtolerationrestriction.admission.k8s.io/v1alpha1";
const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const WHITELIST: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";
const FIELDS: [&str; 5] = ["key", "operator", "value", "effect", "tolerationSeconds"];
/// Merging compares each toleration with every other.
const MAX_TOLERATIONS: usize = 1000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PodTolerationRestriction {
    default: Vec<Value>,
    /// Empty: any toleration is allowed.
    whitelist: Vec<Value>,
}

impl PodTolerationRestriction {
    pub(super) fn new(
        configuration: Option<&Configuration>,
    ) -> Result<PodTolerationRestriction, String> {
        let Some(configuration) = configuration else {
            return Ok(PodTolerationRestriction::default());
        };
        let plugin: PodTolerationRestriction =
            configuration.parse_versioned(&[VERSION], "Configuration")?;
        let mut errors = Errors::new();
        for (name, tolerations) in [
            ("default", &plugin.default),
            ("whitelist", &plugin.whitelist),
        ] {
            let mut fields = tolerations
                .iter()
                .filter_map(Value::as_object)
                .flat_map(Map::keys);
            if let Some(unknown) = fields.find(|field| !FIELDS.contains(&field.as_str())) {
                return Err(format!("{name}: unknown field `{unknown}`"));
            }
            validate_tolerations(tolerations, &Path::root(name), &mut errors);
        }
        if errors.is_empty() {
            Ok(plugin)
        } else {
            Err(field::aggregate(&errors.into_vec()))
        }
    }
}

#[async_trait]
impl Plugin for PodTolerationRestriction {
    fn name(&self) -> &'static str {
        "PodTolerationRestriction"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod_write(operation, kind) && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let mut more = match attributes.operation {
            Operation::Create => annotated(attributes, DEFAULTS)
                .await?
                .unwrap_or_else(|| self.default.clone()),
            _ => Vec::new(),
        };
        let spec = attributes.object.sub("spec");
        if qos::class(spec) != "BestEffort" {
            more.push(
                json!({ "key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule" }),
            );
        }
        if more.is_empty() {
            return Ok(());
        }
        let all = [spec.items("tolerations"), &more].concat();
        if all.len() > MAX_TOLERATIONS {
            return Err(forbidden(
                attributes,
                format!("a pod may have at most {MAX_TOLERATIONS} tolerations"),
            ));
        }
        attributes
            .object
            .object("spec")
            .put("tolerations", merged(&all));
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let of_namespace = annotated(attributes, WHITELIST).await?;
        let (allowed, scope) = of_namespace
            .as_ref()
            .map_or((&self.whitelist, "cluster"), |own| (own, "namespace"));
        let is_allowed = |toleration: &Value| allowed.iter().any(|wider| covers(wider, toleration));
        if allowed.is_empty()
            || attributes
                .object
                .sub("spec")
                .items("tolerations")
                .iter()
                .all(is_allowed)
        {
            return Ok(());
        }
        let subject = "pod tolerations (possibly merged with namespace default tolerations)";
        Err(forbidden(
            attributes,
            format!("{subject} conflict with its {scope} whitelist"),
        ))
    }
}

/// The tolerations in an annotation of the pod's namespace. An empty annotation is an empty list.
async fn annotated(
    attributes: &Attributes<'_>,
    key: &str,
) -> Result<Option<Vec<Value>>, StatusError> {
    let namespace = namespace_of(attributes).await?.value()?;
    let Some(text) = meta::annotation(&namespace, key) else {
        return Ok(None);
    };
    let tolerations: Vec<Map<String, Value>> =
        serde_json::from_str(if text.is_empty() { "[]" } else { text }).map_err(|error| {
            forbidden(
                attributes,
                format!("the namespace's {key} is not a list of tolerations: {error}"),
            )
        })?;
    // This text has passed no schema, and nothing may be stored that a client cannot decode.
    let is_typed = |(field, value): (&String, &Value)| match field.as_str() {
        "tolerationSeconds" => value.is_i64(),
        field => FIELDS.contains(&field) && value.is_string(),
    };
    if tolerations.len() > MAX_TOLERATIONS || !tolerations.iter().flatten().all(is_typed) {
        let why = format!(
            "the namespace's {key} has an unknown field, a wrong type or over {MAX_TOLERATIONS} entries"
        );
        return Err(forbidden(attributes, why));
    }
    Ok(Some(tolerations.into_iter().map(Value::Object).collect()))
}
