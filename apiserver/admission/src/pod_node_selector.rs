//! PodNodeSelector: the pods of a namespace get its node selector, and may select only what the
//! configuration lists for it.

use std::collections::BTreeMap;

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_objects::{meta, names};
use serde::Deserialize;

use super::configuration::Configuration;
use super::{forbidden, is_pod, namespace_of};

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";
const CLUSTER_DEFAULT: &str = "clusterDefaultNodeSelector";

type Labels = BTreeMap<String, String>;

#[derive(Default)]
pub struct PodNodeSelector {
    /// For namespaces without the annotation.
    default: Labels,
    /// The allowed node selectors, keyed by namespace. An empty set allows any selector.
    allowed: BTreeMap<String, Labels>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    #[serde(default, rename = "podNodeSelectorPluginConfig")]
    selectors: BTreeMap<String, String>,
}

impl PodNodeSelector {
    pub(super) fn new(configuration: Option<&Configuration>) -> Result<PodNodeSelector, String> {
        let Some(configuration) = configuration else {
            return Ok(PodNodeSelector::default());
        };
        let mut allowed = BTreeMap::new();
        for (namespace, selector) in configuration.parse::<Settings>()?.selectors {
            let labels = parse(&selector).map_err(|problem| format!("{namespace}: {problem}"))?;
            allowed.insert(namespace, labels);
        }
        Ok(PodNodeSelector {
            default: allowed.remove(CLUSTER_DEFAULT).unwrap_or_default(),
            allowed,
        })
    }

    /// The selector of the pod's namespace, if the pod's own does not contradict it.
    async fn required(&self, attributes: &Attributes<'_>) -> Result<Labels, StatusError> {
        let namespace = namespace_of(attributes).await?.value()?;
        let required = meta::annotation(&namespace, ANNOTATION)
            .map_or_else(|| Ok(self.default.clone()), parse);
        let required = required
            .map_err(|why| forbidden(attributes, format!("the namespace's {ANNOTATION}: {why}")))?;
        let contradicts =
            |(key, value): (&str, &str)| required.get(key).is_some_and(|other| other != value);
        if attributes
            .object
            .sub("spec")
            .entries("nodeSelector")
            .any(contradicts)
        {
            return Err(forbidden(
                attributes,
                "pod node label selector conflicts with its namespace node label selector",
            ));
        }
        Ok(required)
    }
}

#[async_trait]
impl Plugin for PodNodeSelector {
    fn name(&self) -> &'static str {
        "PodNodeSelector"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod(kind) && operation == Operation::Create && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        for (key, value) in self.required(attributes).await? {
            attributes
                .object
                .object("spec")
                .object("nodeSelector")
                .put(&key, value);
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        self.required(attributes).await?;
        let Some(allowed) = self
            .allowed
            .get(attributes.namespace)
            .filter(|allowed| !allowed.is_empty())
        else {
            return Ok(());
        };
        let is_allowed =
            |(key, value): (&str, &str)| allowed.get(key).is_some_and(|other| other == value);
        if !attributes
            .object
            .sub("spec")
            .entries("nodeSelector")
            .all(is_allowed)
        {
            return Err(forbidden(
                attributes,
                "pod node label selector labels conflict with its namespace whitelist",
            ));
        }
        Ok(())
    }
}

/// `disk=fast, team=a`
fn parse(selector: &str) -> Result<Labels, String> {
    let label = |pair: &str| {
        let (key, value) = pair
            .split_once('=')
            .ok_or_else(|| format!("invalid selector {pair:?}: expected key=value"))?;
        let (key, value) = (key.trim(), value.trim());
        match names::qualified_name(key)
            .into_iter()
            .chain(names::label_value(value))
            .next()
        {
            Some(why) => Err(format!("invalid selector {pair:?}: {why}")),
            None => Ok((key.to_owned(), value.to_owned())),
        }
    };
    if selector.is_empty() {
        Ok(Labels::new())
    } else {
        selector.split(',').map(label).collect()
    }
}
