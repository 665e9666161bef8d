//! One round for one PodDisruptionBudget: read its pods, and write down how many may go.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, reference};
use keelson_objects::selector::label::Selector;

use super::plan;
use super::size::{self, Sizes};
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::Pod;
use crate::workloads::scales;

pub struct Budgets {
    client: Client,
    budgets: Informer<PodDisruptionBudget>,
    pods: Informer<Pod>,
    pub sizes: Sizes,
    pub events: EventRecorder,
}

impl Budgets {
    pub fn new(context: &Context, budgets: Informer<PodDisruptionBudget>) -> Self {
        Self {
            client: context.client.clone(),
            budgets,
            pods: context.informer(),
            sizes: Sizes::new(context),
            events: context.events("controllermanager"),
        }
    }

    /// The application's size for a budget that is about a share of it, and else the number of its
    /// pods.
    async fn size(
        &self,
        budget: &PodDisruptionBudget,
        pods: &[Arc<Pod>],
    ) -> Result<usize, size::Error> {
        if !budget.spec.as_ref().is_some_and(plan::is_relative) {
            return Ok(pods.len());
        }
        let size = self.sizes.of(pods).await?;
        if size.has_unmanaged {
            let selector =
                serde_json::to_value(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
            let selector = selector
                .ok()
                .and_then(|selector| Selector::from_value(&selector).ok());
            let message = format!(
                "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the \
                 status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for \
                 these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
                selector
                    .map(|selector| selector.to_string())
                    .unwrap_or_default()
            );
            self.events
                .warning(&reference(budget), "UnmanagedPods", message);
        }
        Ok(size.pods)
    }

    async fn write(
        &self,
        budget: &PodDisruptionBudget,
        status: &PodDisruptionBudgetStatus,
    ) -> Result<(), Error> {
        Ok(patching::write_status(&self.client, budget, budget.status.as_ref(), status).await?)
    }
}

impl Reconciler for Budgets {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(budget) = self.budgets.get_key(key) else {
            return Ok(None);
        };
        let about = reference(budget.as_ref());
        let snapshot = self.pods.store();
        let pods: Vec<Arc<Pod>> = snapshot
            .namespace(&key.namespace)
            .filter(|pod| super::covers(&budget, pod))
            .cloned()
            .collect();
        if pods.is_empty() {
            self.events
                .normal(&about, "NoPods", "No matching pods found");
        }
        let now = Timestamp::now();
        let size = match self.size(&budget, &pods).await {
            Ok(size) => size,
            Err(error) => {
                let message = format!("Failed to calculate the number of expected pods: {error}");
                self.events
                    .warning(&about, "CalculateExpectedPodCountFailed", message);
                self.write(&budget, &plan::unknown(&budget, &error.to_string(), now))
                    .await?;
                return match error {
                    size::Error::Scale(scales::Error::Client(error)) => Err(error.into()),
                    _ => Ok(None),
                };
            }
        };
        let Some(spec) = budget.spec.as_ref() else {
            return Ok(None);
        };
        let granted = plan::granted(&budget, &pods, now);
        for pod in &granted.overdue {
            let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
            self.events
                .warning(&reference(pod.as_ref()), "NotDeleted", message);
        }
        self.write(
            &budget,
            &plan::status(&budget, &pods, plan::expected(spec, size), &granted, now),
        )
        .await?;
        Ok(granted.requeue_after)
    }
}
