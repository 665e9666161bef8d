//! deletecollection: each object of a selection is deleted as if it were named.

use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_cluster::request::{Content, Reply, Request};
use futures::{StreamExt, stream};
use keelson_objects::status::StatusError;

use super::Pipeline;
use super::delete_options::delete_options;

/// The most deletes of one request that are under way at once, and the most JSON of their objects.
const MAX_DELETES: usize = 32;
const MAX_DELETED_BYTES: usize = 1 << 20;

/// Returns how many of these objects may be deleted at once. Each delete holds its object parsed,
/// at many times the size of its JSON.
pub fn concurrent_deletes<'e>(entries: impl IntoIterator<Item = &'e Arc<Entry>>) -> usize {
    let largest = entries
        .into_iter()
        .map(|entry| entry.json_length())
        .max()
        .unwrap_or_default();
    (MAX_DELETED_BYTES / largest.max(1)).clamp(1, MAX_DELETES)
}

impl Pipeline {
    pub(super) async fn delete_collection(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let delete = delete_options(request)?;
        let listing = self.listing(request).await?;
        let deletes = stream::iter(listing.entries.clone()).map(|entry| {
            let delete = &delete;
            async move {
                let mut each = request.clone();
                each.namespace = entry.namespace().to_owned();
                each.name = entry.name().to_owned();
                match self.delete_one(&each, entry.name(), delete).await {
                    // Gone before we came is gone.
                    Err(error) if !error.is_not_found() => Err(error),
                    _ => Ok(()),
                }
            }
        });
        let outcomes: Vec<_> = deletes
            .buffer_unordered(concurrent_deletes(&listing.entries))
            .collect()
            .await;
        outcomes.into_iter().collect::<Result<(), StatusError>>()?;
        Ok(Reply {
            code: 200,
            content: Content::List(listing),
            warnings: Vec::new(),
        })
    }
}
