//! Keeps the condition EvictionInProgress of each DeviceTaintRule.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use keelson_client::{Cached, Client, ObjectKey, Patch};
use serde_json::json;

use super::plan::NO_EFFECT;
use super::view::View;
use crate::framework::{Error, Reconciler};
use crate::objects::meta;

const CONDITION: &str = "EvictionInProgress";
/// Pods that wait for their eviction may also end by themselves, so they are counted again after
/// this time.
const RECOUNT: Duration = Duration::from_secs(10);

pub struct Reporter {
    pub client: Client,
    pub view: Arc<View>,
}

impl Reconciler for Reporter {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(rule) = self.view.rules.get_key(key) else {
            let rules = self.view.rules.store();
            self.view
                .evicted
                .lock()
                .retain(|uid, _| rules.values().any(|rule| rule.uid() == uid));
            return Ok(None);
        };
        let shown = rule
            .status
            .iter()
            .flat_map(|status| &status.conditions)
            .flatten()
            .find(|condition| condition.type_ == CONDITION);
        let shown =
            shown.filter(|condition| condition.observed_generation == rule.metadata.generation);
        if shown.is_some() && rule.spec.taint.effect == NO_EFFECT {
            return Ok(None);
        }
        let (status, reason, message) =
            self.view.progress(&rule).condition(&rule.spec.taint.effect);
        if shown.is_none_or(|shown| shown.reason != reason || shown.message != message) {
            let condition = json!({
                "type": CONDITION,
                "status": status,
                "reason": reason,
                "message": message,
                "observedGeneration": rule.metadata.generation,
                "lastTransitionTime": meta::time(Timestamp::now()),
            });
            let patch =
                json!({"metadata": {"uid": rule.uid()}, "status": {"conditions": [condition]}});
            self.client
                .all::<DeviceTaintRule>()
                .patch_status(&key.name, &Patch::Strategic(patch))
                .await?;
        }
        Ok((status == "True").then_some(RECOUNT))
    }
}
