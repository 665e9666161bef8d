//! Carrying out what was planned for the slices of one Service.

use std::future::Future;
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::{Client, DeleteOptions, Error, ObjectKey};

use crate::framework::expectations::Expectations;
use crate::objects::meta;

/// Writes for one Service that are under way at once.
const CONCURRENCY: usize = 8;

/// The slices of one Service to make, to replace and to delete.
#[derive(Debug, Default, PartialEq)]
pub struct Changes {
    pub create: Vec<EndpointSlice>,
    pub update: Vec<EndpointSlice>,
    pub delete: Vec<Arc<EndpointSlice>>,
}

/// Writes slices. They have generated names, so one that was made and is not seen yet would be made
/// twice: the writer remembers what it made.
pub struct Writer {
    client: Client,
    expectations: Expectations,
}

impl Writer {
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            expectations: Expectations::default(),
        }
    }

    /// Whether all slices that were made for the Service were seen, so that a plan may rely on the
    /// cache.
    pub fn is_settled(&self, service: &ObjectKey) -> bool {
        self.expectations.satisfied(&service.to_string())
    }

    /// Notes that a new slice of the Service was seen.
    pub fn appeared(&self, service: &ObjectKey) {
        self.expectations
            .creations_observed(&service.to_string(), 1);
    }

    pub fn forget(&self, service: &ObjectKey) {
        self.expectations.forget(&service.to_string());
    }

    /// Deletes last, and only if all else went well: an endpoint that moves is in two slices for a
    /// moment, and never in none.
    pub async fn write(&self, service: &ObjectKey, changes: Changes) -> Result<(), Error> {
        let api = &self.client.namespaced::<EndpointSlice>(&service.namespace);
        let key = &service.to_string();
        self.expectations
            .expect_creations(key, changes.create.len());
        let create = |slice: EndpointSlice| async move {
            let outcome = api.create(&slice).await;
            if outcome.is_err() {
                self.expectations.creations_observed(key, 1);
            }
            outcome.map(drop)
        };
        let update = |slice: EndpointSlice| async move {
            api.update(meta::name(&slice.metadata), &slice)
                .await
                .map(drop)
        };
        let delete = |slice: Arc<EndpointSlice>| async move {
            let options = DeleteOptions::of_uid(meta::uid(&slice.metadata));
            match api.delete(meta::name(&slice.metadata), &options).await {
                Err(error) if error.is_not_found() => Ok(()),
                outcome => outcome,
            }
        };
        all(changes.create.into_iter().map(create).collect()).await?;
        all(changes.update.into_iter().map(update).collect()).await?;
        all(changes.delete.into_iter().map(delete).collect()).await
    }
}

/// Runs them all, and returns the first failure.
async fn all(writes: Vec<impl Future<Output = Result<(), Error>>>) -> Result<(), Error> {
    let outcomes: Vec<_> = futures::stream::iter(writes)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;
    outcomes.into_iter().collect()
}
