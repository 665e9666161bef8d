//! The writes that a round has planned.

use futures::StreamExt;
use keelson_client::{Client, DeleteOptions, Error, ObjectKey, Patch, Resource};
use keelson_routing::meta::Meta;
use serde_json::{Value, json};

const AT_ONCE: usize = 8;

pub struct Write {
    pub resource: Resource,
    pub key: ObjectKey,
    pub change: Change,
}

pub enum Change {
    Create(Value),
    Merge(Value),
    MergeStatus(Value),
    Delete,
}

impl Write {
    /// It commits only if the object is still as it was read.
    pub fn status(resource: Resource, meta: &Meta, status: Value) -> Write {
        let patch = json!({ "metadata": { "resourceVersion": meta.version }, "status": status });
        Write {
            resource,
            key: meta.key.clone(),
            change: Change::MergeStatus(patch),
        }
    }

    async fn send(self, client: Client) -> Result<(), Error> {
        let (api, name) = (
            client.dynamic(&self.resource, &self.key.namespace),
            &self.key.name,
        );
        let outcome = match self.change {
            Change::Create(object) => api.create(&object).await.map(drop),
            Change::Merge(patch) => api.patch(name, &Patch::Merge(patch)).await.map(drop),
            Change::MergeStatus(patch) => {
                api.patch_status(name, &Patch::Merge(patch)).await.map(drop)
            }
            Change::Delete => api.delete(name, &DeleteOptions::default()).await,
        };
        // The cache is behind, and its next event starts another round.
        outcome.or_else(|it| {
            if it.is_conflict() || it.is_not_found() || it.is_already_exists() {
                Ok(())
            } else {
                Err(it)
            }
        })
    }
}

/// Tries all, and returns one of the errors.
pub async fn send(client: &Client, writes: Vec<Write>) -> Result<(), Error> {
    let sends: Vec<_> = writes
        .into_iter()
        .map(|write| write.send(client.clone()))
        .collect();
    let outcomes: Vec<_> = futures::stream::iter(sends)
        .buffer_unordered(AT_ONCE)
        .collect()
        .await;
    outcomes.into_iter().collect()
}
