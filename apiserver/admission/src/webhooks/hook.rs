//! One webhook of a configuration, ready to be called.

use std::time::Duration;

use apiserver_cluster::reach::Webhook;
use apiserver_expressions::MatchConditions;
use apiserver_validation::fields::Fields;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::super::matching::Matcher;

pub struct Hook {
    pub name: String,
    /// The name of the configuration that it is in.
    pub configuration: String,
    /// Tells it apart from others, also from those of its name.
    pub id: String,
    pub matcher: Matcher,
    pub conditions: MatchConditions,
    /// `failurePolicy: Ignore`: if it does not respond, it has nothing against the request.
    pub fails_open: bool,
    /// `reinvocationPolicy: IfNeeded`: it wants to see what others change after it.
    pub is_repeatable: bool,
    pub has_side_effects: bool,
    pub timeout: Duration,
    /// The first AdmissionReview version of its choice that there is.
    pub version: Option<&'static str>,
    pub server: Webhook,
}

impl Hook {
    pub fn of_configuration(configuration: &Value) -> Vec<Hook> {
        let configuration_name = configuration.sub("metadata").text("name");
        let hooks = configuration.items("webhooks").iter().enumerate();
        hooks
            .map(|(index, hook)| Hook::new(hook, configuration_name, index))
            .collect()
    }

    fn new(hook: &Value, configuration: &str, index: usize) -> Hook {
        let timeout = hook
            .int("timeoutSeconds")
            .and_then(|seconds| u64::try_from(seconds).ok())
            .unwrap_or(10);
        let versions = hook.strings("admissionReviewVersions");
        let fails_open = hook.text("failurePolicy") == "Ignore";
        Hook {
            name: hook.text("name").to_owned(),
            configuration: configuration.to_owned(),
            id: format!("{configuration}/{index}"),
            matcher: Matcher::of_webhook(hook),
            conditions: MatchConditions::new(hook.items("matchConditions"), fails_open),
            fails_open,
            is_repeatable: hook.text("reinvocationPolicy") == "IfNeeded",
            has_side_effects: !matches!(hook.text("sideEffects"), "None" | "NoneOnDryRun"),
            timeout: Duration::from_secs(timeout),
            version: { versions }.find_map(|version| {
                ["v1", "v1beta1"]
                    .into_iter()
                    .find(|known| *known == version)
            }),
            server: Webhook::new(hook.sub("clientConfig")),
        }
    }

    /// What it means for the request that the webhook gave no response. `audit_key` names this call
    /// in the audit event.
    pub fn unanswered(&self, why: &str, audit_key: &str) -> Result<(), StatusError> {
        let what = format!("failed calling webhook {:?}: {why}", self.name);
        if self.fails_open {
            tracing::warn!(error = %what, "an admission webhook is passed by");
            apiserver_auth::audit::annotate(&format!("failed-open.{audit_key}"), || {
                self.name.clone()
            });
            return Ok(());
        }
        Err(StatusError::internal(what))
    }
}
