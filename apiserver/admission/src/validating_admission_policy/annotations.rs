//! What policies add to a request's audit event, gathered first because each key of the event has
//! one value.

use std::collections::BTreeMap;

use apiserver_auth::audit::annotate;
use serde_json::{Value, json};

use super::evaluation::Finding;
use crate::policies::Binding;

#[derive(Default)]
pub struct Annotations {
    /// The distinct values of each `POLICY/KEY`, over all bindings and parameters.
    values: BTreeMap<String, Vec<String>>,
    /// What bindings with the action Audit have found.
    failures: Vec<Value>,
}

impl Annotations {
    pub fn add(&mut self, policy: &str, key: &str, value: String) {
        let values = self.values.entry(format!("{policy}/{key}")).or_default();
        if !values.contains(&value) {
            values.push(value);
        }
    }

    pub fn add_failure(&mut self, binding: &Binding, finding: &Finding) {
        self.failures.push(json!({
            "message": finding.message, "policy": binding.policy, "binding": binding.name,
            "expressionIndex": finding.index, "validationActions": binding.actions,
        }));
    }

    pub fn publish(self) {
        for (key, values) in &self.values {
            annotate(key, || values.join(", "));
        }
        if !self.failures.is_empty() {
            let failures = Value::from(self.failures).to_string();
            // A cluster may have no audit log.
            tracing::info!(validation_failure = failures, "audit annotation");
            annotate(
                "validation.policy.admission.k8s.io/validation_failure",
                || failures,
            );
        }
    }
}
