//! One pass over the objects of a resource.
//!
//! Each gets an empty patch. The API server then stores an object again if it has another version
//! or encryption key than new ones get.

use std::time::Duration;

use futures::future::join_all;
use keelson_client::{
    Client, Error, ListOptions, ObjectKey, PartialObject, Patch, Resource, key_of,
};
use serde_json::json;
use tokio::time::Instant;

const PAGE_SIZE: i64 = 50;
const CONCURRENT_PATCHES: usize = 8;
/// After this long, the progress is reported and other migrations get their turn.
const STEP_DURATION: Duration = Duration::from_secs(2);

pub struct Run {
    resource: Resource,
    /// The keys are listed first, because a continue token would expire during a long migration.
    remaining: Vec<ObjectKey>,
    pub total: usize,
    /// The version of the list. Objects that were created later are stored in the current form.
    pub resource_version: String,
}

impl Run {
    pub async fn list(client: &Client, resource: Resource) -> Result<Run, Error> {
        let api = client.resource::<PartialObject>(&resource, "");
        let (mut remaining, mut options) = (
            Vec::new(),
            ListOptions {
                limit: PAGE_SIZE,
                ..ListOptions::default()
            },
        );
        loop {
            let page = api.list(&options).await?;
            remaining.extend(page.items.iter().map(|object| key_of(&object.metadata)));
            if page.continue_token.is_empty() {
                return Ok(Run {
                    resource,
                    total: remaining.len(),
                    remaining,
                    resource_version: page.resource_version,
                });
            }
            options.continue_token = page.continue_token;
        }
    }

    pub fn done(&self) -> usize {
        self.total - self.remaining.len()
    }

    /// Migrates further objects. One that fails stays among the remaining ones, and the error names
    /// it.
    pub async fn step(&mut self, client: &Client) -> Result<(), (ObjectKey, Error)> {
        let began = Instant::now();
        while !self.remaining.is_empty() && began.elapsed() < STEP_DURATION {
            let first = self.remaining.len().saturating_sub(CONCURRENT_PATCHES);
            let outcomes = join_all(
                self.remaining[first..]
                    .iter()
                    .map(|key| self.rewrite(client, key)),
            )
            .await;
            outcomes.into_iter().collect::<Result<(), _>>()?;
            self.remaining.truncate(first);
        }
        Ok(())
    }

    async fn rewrite(&self, client: &Client, key: &ObjectKey) -> Result<(), (ObjectKey, Error)> {
        let api = client.resource::<PartialObject>(&self.resource, &key.namespace);
        match api.patch(&key.name, &Patch::Merge(json!({}))).await {
            // A webhook may reject a write with any code, so a 404 alone does not show that the
            // object is gone.
            Err(error) if error.is_not_found() && matches!(api.find(&key.name).await, Ok(None)) => {
                Ok(())
            }
            outcome => outcome.map(drop).map_err(|error| (key.clone(), error)),
        }
    }
}
