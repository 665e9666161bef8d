//! ValidatingAdmissionWebhook: others refuse what is to be stored. All are asked at once.

use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use futures::future::join_all;
use keelson_objects::status::StatusError;

use super::matching::is_configuration;
use super::seen::holds;
use super::webhooks::{Failure, Hook, Hooks, Verdict, call};

const CONFIGURATIONS: &str = "validatingwebhookconfigurations";

#[derive(Default)]
pub struct ValidatingAdmissionWebhook {
    hooks: Hooks,
}

#[async_trait]
impl Plugin for ValidatingAdmissionWebhook {
    fn name(&self) -> &'static str {
        "ValidatingAdmissionWebhook"
    }

    fn handles(&self, _operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        !is_configuration(kind)
    }

    fn is_idle(&self, cluster: &Cluster) -> bool {
        Hooks::are_none(cluster, CONFIGURATIONS)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let hooks = self.hooks.of(attributes.cluster, CONFIGURATIONS);
        let mut asked = Vec::new();
        for hook in hooks.iter() {
            if let Some(kind) = hook.matcher.matches(attributes).await?
                && holds(&hook.conditions, attributes, &kind).await?
            {
                let index = asked.len();
                asked.push(async move { ask(hook, index, attributes, &kind).await });
            }
        }
        join_all(asked).await.into_iter().collect()
    }
}

async fn ask(
    hook: &Hook,
    index: usize,
    attributes: &Attributes<'_>,
    kind: &Kind,
) -> Result<(), StatusError> {
    match call(hook, attributes, kind, false, Duration::MAX).await {
        Ok(response) => match response.verdict {
            Verdict::Denied(error) => Err(error),
            Verdict::Allowed | Verdict::Changed(_) => Ok(()),
        },
        Err(Failure::Refused(error)) => Err(error),
        Err(Failure::Unanswered(why)) => hook.unanswered(
            &why,
            &format!("validating.webhook.admission.k8s.io/round_0_index_{index}"),
        ),
    }
}
