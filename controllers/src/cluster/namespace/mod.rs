//! The namespace controller: a namespace that is being deleted loses its content, then its
//! finalizer.

mod delete;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, Patch};
use serde_json::json;

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;

pub const ENTRY: Entry = Entry {
    name: "namespace-controller",
    prepare: |options| entry::with(options.concurrency.concurrent_namespace_syncs, start),
};

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let namespaces = context.informer();
    let controller = Arc::new(Namespaces {
        client: context.client.clone(),
        namespaces: namespaces.clone(),
    });
    namespaces.synced().await;
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(namespaces, queue));
}

struct Namespaces {
    client: Client,
    namespaces: Informer<Namespace>,
}

/// The first check of what is left comes so soon; with pods on their way out it comes later.
const SOON: Duration = Duration::from_millis(500);

/// Nothing tells when a webhook or an extension server is back or removed, and a growing back-off
/// would keep people waiting then.
const AFTER_FAILURE: Duration = Duration::from_secs(5);

impl Reconciler for Namespaces {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(namespace) = self
            .namespaces
            .get_key(key)
            .filter(|namespace| plan::is_due(namespace))
        else {
            return Ok(None);
        };
        if !delete::exists(&self.client, &namespace).await? {
            return Ok(None);
        }
        let (name, this_one) = (
            meta::name(&namespace.metadata),
            json!({"uid": namespace.metadata.uid}),
        );
        let api = self.client.all::<Namespace>();
        if namespace
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            != Some("Terminating")
        {
            api.patch_status(
                name,
                &Patch::Merge(json!({"metadata": this_one, "status": {"phase": "Terminating"}})),
            )
            .await?;
        }
        let pass = delete::content(&self.client, &namespace).await;
        if pass.is_done() {
            let finalized = plan::finalized(&namespace);
            return match api
                .update_subresource::<_, Namespace>(name, "finalize", &finalized)
                .await
            {
                Err(error) if error.is_not_found() => Ok(None),
                // The cache is behind: the newer state comes by itself, or the back-off brings the
                // next try.
                outcome => Ok(outcome.map(|_| None)?),
            };
        }
        if let Some(conditions) = pass.conditions(&namespace, Timestamp::now()) {
            match api
                .patch_status(
                    name,
                    &Patch::Merge(
                        json!({"metadata": this_one, "status": {"conditions": conditions}}),
                    ),
                )
                .await
            {
                Err(error) if error.is_not_found() => return Ok(None),
                outcome => drop(outcome?),
            }
        }
        if pass.waits() {
            // Halfway through the longest grace period: pods seldom need all of it.
            return Ok(Some(
                SOON.max(pass.timeout / 2).min(Duration::from_secs(15)),
            ));
        }
        tracing::warn!(
            name,
            problem = pass.problem(),
            "a namespace cannot be emptied yet"
        );
        Ok(Some(AFTER_FAILURE))
    }
}
