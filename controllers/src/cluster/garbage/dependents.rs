//! The dependents of an owner as the API server has them now.
//!
//! The graph follows each kind by a watch of its own, so it can know that an owner is leaving
//! before it knows of a dependent that is older. A dependent that is overlooked when its owner
//! orphans it would be collected later, against the user's request.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use keelson_client::{Client, Error, ListOptions, PartialObject};

use super::identity::{Observed, Record};
use crate::framework::dynamic::ResourceType;

/// Kinds that are listed at once, and the objects of one page.
const CONCURRENCY: usize = 8;
const PAGE: i64 = 500;

pub async fn list(
    client: &Client,
    kinds: Vec<Arc<ResourceType>>,
    owner: &Observed,
) -> Result<Vec<Observed>, Error> {
    let possible = kinds
        .into_iter()
        .filter(|kind| kind.namespaced || owner.namespace().is_empty());
    let lists: Vec<_> = possible.map(|kind| of_kind(client, kind, owner)).collect();
    futures::stream::iter(lists)
        .buffer_unordered(CONCURRENCY)
        .try_concat()
        .await
}

async fn of_kind(
    client: &Client,
    kind: Arc<ResourceType>,
    owner: &Observed,
) -> Result<Vec<Observed>, Error> {
    let api = client.resource::<PartialObject>(&kind.to_client(), owner.namespace());
    let (mut found, mut options) = (
        Vec::new(),
        ListOptions {
            limit: PAGE,
            ..ListOptions::default()
        },
    );
    loop {
        let page = match api.list(&options).await {
            Ok(page) => page,
            Err(error) if is_passing(&kind, &error) => return Err(error),
            Err(error) => {
                tracing::warn!(kind = kind.qualified_name(), %error, "cannot list a kind; going by its cache");
                return Ok(found);
            }
        };
        let records = page
            .items
            .into_iter()
            .map(|object| Record::from(&object.metadata));
        let dependents = records.filter(|record| record.reference_to(&owner.uid).is_some());
        found.extend(dependents.map(|record| Observed {
            kind: kind.clone(),
            record: Arc::new(record),
        }));
        if page.continue_token.is_empty() {
            return Ok(found);
        }
        options.continue_token = page.continue_token;
    }
}

/// A broken conversion webhook or extension API server must not keep every owner from leaving.
/// Their groups are domains.
fn is_passing(kind: &ResourceType, error: &Error) -> bool {
    match error.status().map(|status| status.code()) {
        Some(410 | 429 | 504) => true,
        Some(500..) => !kind.group.contains('.'),
        _ => error.is_transport(),
    }
}
