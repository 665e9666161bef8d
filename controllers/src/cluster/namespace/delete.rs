//! One pass over a namespace's content: delete what is there, and count what is left.
//!
//! The namespace may go at any time, and another one take its name. So objects are listed first,
//! then the namespace is read to see that they are its own, and then each is deleted by its UID. A
//! `deletecollection` would take whatever is there when it arrives.

use futures::StreamExt;
use k8s_openapi::api::core::v1::Namespace;
use keelson_client::{Api, Client, DeleteOptions, Error, ListOptions, PartialObject, Propagation};

use super::plan::{self, Pass};
use crate::framework::dynamic::{self, ResourceType, Survey};
use crate::objects::{Pod, meta};

/// Kinds that are deleted at once.
const CONCURRENCY: usize = 8;
/// Objects of one kind that are deleted at once.
const CONCURRENT_OBJECTS: usize = 16;
const PAGE: i64 = 100;

/// Whether this very namespace exists, by the API server and not by a cache.
pub async fn exists(client: &Client, namespace: &Namespace) -> Result<bool, Error> {
    match client
        .all::<Namespace>()
        .get(meta::name(&namespace.metadata))
        .await
    {
        Err(error) if error.is_not_found() => Ok(false),
        present => Ok(present?.metadata.uid == namespace.metadata.uid),
    }
}

/// Deletes the content of a namespace, as far as it goes without waiting.
pub async fn content(client: &Client, namespace: &Namespace) -> Pass {
    let mut pass = Pass::default();
    let Survey { types, stale } = match dynamic::survey(client).await {
        Ok(survey) => survey,
        Err(error) => {
            pass.discovery_failure = Some(format!("Discovery failed for some groups: {error}"));
            return pass;
        }
    };
    for round in plan::rounds(types) {
        let deletions = round.into_iter().map(|kind| async move {
            let left = delete_kind(client, namespace, &kind).await;
            (kind, left)
        });
        let mut outcomes = futures::stream::iter(deletions).buffer_unordered(CONCURRENCY);
        while let Some((kind, left)) = outcomes.next().await {
            match left {
                Ok(left) => pass.note(&kind, left.iter().map(|object| &object.metadata)),
                Err(error) => pass
                    .content_failures
                    .push(format!("{}: {error}", kind.qualified_name())),
            }
        }
        drop(outcomes);
        if !pass.is_done() {
            note_pods(client, meta::name(&namespace.metadata), &mut pass).await;
            break;
        }
    }
    pass.content_failures.sort();
    // Such a server may have content: the namespace waits until it responds, or until its
    // APIService is deleted.
    if !stale.is_empty() {
        let each: Vec<String> = stale
            .iter()
            .map(|name| format!("{name}: stale GroupVersion discovery: {name}"))
            .collect();
        pass.discovery_failure = Some(format!(
            "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
            each.len(),
            each.join(", ")
        ));
    }
    pass
}

/// Deletes all objects of a kind, and returns those that are still there.
async fn delete_kind(
    client: &Client,
    namespace: &Namespace,
    kind: &ResourceType,
) -> Result<Vec<PartialObject>, Error> {
    let api = &client.resource::<PartialObject>(&kind.to_client(), meta::name(&namespace.metadata));
    let mut page = ListOptions {
        limit: PAGE,
        ..ListOptions::default()
    };
    let mut failure = None;
    loop {
        let listed = api.list(&page).await?;
        // A namespace has no objects of most kinds.
        let is_empty = listed.items.is_empty()
            && listed.continue_token.is_empty()
            && page.continue_token.is_empty();
        if is_empty || !exists(client, namespace).await? {
            return Ok(Vec::new());
        }
        let deletions =
            futures::stream::iter(listed.items).map(|object| delete_object(api, object));
        let outcomes: Vec<_> = deletions
            .buffer_unordered(CONCURRENT_OBJECTS)
            .collect()
            .await;
        // One object that cannot be deleted does not keep the others.
        failure = failure.or(outcomes.into_iter().find_map(Result::err));
        if listed.continue_token.is_empty() {
            break;
        }
        page.continue_token = listed.continue_token;
    }
    match failure {
        Some(error) => Err(error),
        None => Ok(api.list(&ListOptions::default()).await?.items),
    }
}

async fn delete_object(api: &Api<PartialObject>, object: PartialObject) -> Result<(), Error> {
    // An extension server may give no UIDs.
    let this_one = object
        .metadata
        .uid
        .as_deref()
        .map(DeleteOptions::of_uid)
        .unwrap_or_default();
    match api
        .delete(
            meta::name(&object.metadata),
            &this_one.propagation(Propagation::Background),
        )
        .await
    {
        // After a conflict, the last list tells whether it is still there.
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        outcome => outcome,
    }
}

async fn note_pods(client: &Client, namespace: &str, pass: &mut Pass) {
    // Only an estimate rests on this: without a response the default interval serves.
    if let Ok(pods) = client
        .namespaced::<Pod>(namespace)
        .list(&ListOptions::default())
        .await
    {
        pass.note_pods(&pods.items);
    }
}
