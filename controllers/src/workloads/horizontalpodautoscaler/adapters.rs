//! Values of custom and external metrics, which adapters such as Prometheus' and KEDA serve as
//! extension API servers.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier};
use keelson_client::{Client, ListOptions, Resource};
use keelson_formats::quantity::Quantity;
use keelson_objects::meta;
use keelson_objects::selector::label::Selector;
use serde_json::Value;

use super::count::{Sample, Samples};
use crate::framework::dynamic;

const CUSTOM: &str = "custom.metrics.k8s.io";

/// One metric in one namespace. Values are thousandths, errors upstream's words.
pub struct Metric<'a> {
    pub client: &'a Client,
    pub namespace: &'a str,
    pub identifier: &'a MetricIdentifier,
}

impl Metric<'_> {
    /// As in a query.
    pub fn selector(&self) -> Result<String, String> {
        let Some(selector) = &self.identifier.selector else {
            return Ok(String::new());
        };
        let selector = Selector::from_value(&serde_json::to_value(selector).unwrap_or_default());
        selector
            .map(|selector| selector.to_string())
            .map_err(|error| error.to_string())
    }

    pub async fn of_pods(&self, selector: &str, now: Timestamp) -> Result<Samples, String> {
        let mut samples = Samples::new();
        for item in self.custom("pods/*", selector).await? {
            let name = item["describedObject"]["name"].as_str().unwrap_or_default();
            // When it was measured matters for CPU time only.
            samples.insert(
                name.to_owned(),
                Sample {
                    value: value(&item)?,
                    at: now,
                    window: Duration::ZERO,
                },
            );
        }
        Ok(samples)
    }

    pub async fn of_object(&self, object: &CrossVersionObjectReference) -> Result<i64, String> {
        let (group, _) = meta::split_api_version(object.api_version.as_deref().unwrap_or_default());
        // An autoscaler learns of its own namespace only, whichever it names.
        if (group, object.kind.as_str()) == ("", "Namespace") {
            return sum(&self.custom("metrics", "").await?);
        }
        let kinds = dynamic::discover(self.client)
            .await
            .map_err(|error| error.to_string())?;
        let kind = kinds
            .iter()
            .find(|kind| kind.group == group && kind.kind == object.kind);
        let kind = kind
            .ok_or_else(|| format!("no matches for kind {:?} in group {group:?}", object.kind))?;
        sum(&self
            .custom(&format!("{}/{}", kind.qualified_name(), object.name), "")
            .await?)
    }

    pub async fn external(&self) -> Result<i64, String> {
        let resource = Resource::new("external.metrics.k8s.io", "v1beta1", &self.identifier.name);
        match self
            .client
            .dynamic(&resource, self.namespace)
            .list_once(&ListOptions::labels(self.selector()?))
            .await
        {
            Ok(list) if list.items.is_empty() => {
                Err("no metrics returned from external metrics API".to_owned())
            }
            Ok(list) => sum(&list.items),
            Err(error) => Err(format!(
                "unable to fetch metrics from external metrics API: {error}"
            )),
        }
    }

    async fn custom(&self, objects: &str, selector: &str) -> Result<Vec<Value>, String> {
        // The API server hands the second selector on as `metricLabelSelector`.
        let options = ListOptions {
            field_selector: self.selector()?,
            ..ListOptions::labels(selector)
        };
        let mut why = format!("no custom metrics API ({CUSTOM}) registered");
        for version in ["v1beta2", "v1beta1"] {
            let resource = Resource::new(
                CUSTOM,
                version,
                &format!("{objects}/{}", self.identifier.name),
            );
            match self
                .client
                .dynamic(&resource, self.namespace)
                .list_once(&options)
                .await
            {
                Ok(list) if list.items.is_empty() => {
                    return Err("no metrics returned from custom metrics API".to_owned());
                }
                Ok(list) => return Ok(list.items),
                Err(error) if error.is_no_such_resource() => {}
                Err(error) => why = error.to_string(),
            }
        }
        Err(format!(
            "unable to fetch metrics from custom metrics API: {why}"
        ))
    }
}

fn value(item: &Value) -> Result<i64, String> {
    let text = item["value"]
        .as_str()
        .map_or_else(|| item["value"].to_string(), str::to_owned);
    text.parse::<Quantity>()
        .map(|value| value.milli_value())
        .map_err(|_| format!("the value {text} is no quantity"))
}

fn sum(items: &[Value]) -> Result<i64, String> {
    items
        .iter()
        .try_fold(0_i64, |sum, item| Ok(sum.saturating_add(value(item)?)))
}
