//! Keeps two copies of each image on ready nodes of different sites, and removes the images of
//! namespaces that are gone.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use apiserver_cluster::Cluster;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use keelson_objects::status::StatusError;
use keelson_pushed_images::catalog::Content;
use keelson_pushed_images::protocol::{Hold, Route};
use keelson_pushed_images::sites::Ready;
use keelson_pushed_images::{Catalog, Image, placement};

use super::agents::{self, LONG_TIMEOUT, MAX_CANDIDATES, SHORT_TIMEOUT};
use super::catalog;

/// How soon a change of the ready nodes is noticed, and how soon the loss of a holder's files.
const POLL_PERIOD: Duration = Duration::from_secs(10);
const SURVEY_PERIOD: Duration = Duration::from_secs(60);
/// A copy that takes longer goes on in the agent, and a later survey finds it.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
const PARALLEL_SURVEYS: usize = 16;

/// The images that each node has whole. A node that has not responded has no entry.
type Survey = HashMap<String, HashSet<Content>>;

/// Runs until the future is dropped.
pub fn keep(cluster: &Cluster) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let (mut known, mut surveyed) = (Ready::default(), Instant::now());
        loop {
            tokio::time::sleep(POLL_PERIOD).await;
            if !catalog::exists(cluster) {
                continue;
            }
            let ready = agents::ready_nodes(cluster);
            if ready != known || surveyed.elapsed() >= SURVEY_PERIOD {
                if let Err(error) = reconcile(cluster, &ready).await {
                    tracing::warn!(%error, "cannot check the copies of pushed images");
                }
                (known, surveyed) = (ready, Instant::now());
            }
        }
    })
}

async fn reconcile(cluster: &Cluster, ready: &Ready) -> Result<(), StatusError> {
    let before = catalog::read(cluster)?;
    // The cache of namespaces must be at least as new as the catalog.
    cluster.caught_up().await?;
    let plan = |image: &Image, found: &Survey| {
        placement::plan(image, ready, |node| {
            Some(found.get(node)?.contains(&image.content))
        })
    };
    let names = ready.0.iter().map(|node| node.name.clone());
    let (holders, others) = names.partition(|node| {
        before
            .images
            .iter()
            .any(|image| image.holders.contains(node))
    });
    let mut found = survey(cluster, &before, holders).await;
    if before
        .images
        .iter()
        .any(|image| plan(image, &found).is_short)
    {
        found.extend(survey(cluster, &before, others).await);
    }
    for image in &before.images {
        let is_orphan =
            catalog::scope_of(cluster, &image.namespace).as_ref() != Some(&image.content.scope);
        let sources = Vec::from_iter(
            found
                .iter()
                .filter(|(_, whole)| whole.contains(&image.content))
                .map(|(node, _)| node.clone()),
        );
        if !is_orphan && !sources.is_empty() && plan(image, &found).is_short {
            let hold = Hold {
                content: image.content.clone(),
                sources,
            };
            let mut candidates =
                placement::candidates(&before, &hold.content.scope, ready, &hold.sources);
            candidates.retain(|node| found.contains_key(node));
            if let Some(node) = add_copy(cluster, candidates, &hold).await {
                found.entry(node).or_default().insert(hold.content);
            }
        }
        let holders = plan(image, &found).holders;
        if is_orphan || holders != image.holders {
            // An image that was pushed again meanwhile is left alone.
            let update = |catalog: &mut Catalog| {
                match catalog.images.iter().position(|current| current == image) {
                    Some(index) if is_orphan => drop(catalog.images.remove(index)),
                    Some(index) => catalog.images[index].holders.clone_from(&holders),
                    None => {}
                }
                Ok(())
            };
            catalog::modify(cluster, update).await?;
        }
    }
    Ok(())
}

async fn survey(cluster: &Cluster, catalog: &Catalog, nodes: Vec<String>) -> Survey {
    let all = &Vec::from_iter(catalog.images.iter().map(|image| image.content.clone()));
    let ask = |node: String| async move {
        let whole = agents::call(cluster, &node, &Route::Survey, all, SHORT_TIMEOUT)
            .await
            .ok()?;
        Some((node, whole))
    };
    let replies = stream::iter(nodes)
        .map(ask)
        .buffer_unordered(PARALLEL_SURVEYS)
        .collect::<Vec<_>>()
        .boxed();
    replies.await.into_iter().flatten().collect()
}

/// Has the first of the candidates that can do so copy the image. Returns that node, if it has
/// finished in time.
pub async fn add_copy(cluster: &Cluster, candidates: Vec<String>, hold: &Hold) -> Option<String> {
    let attempts = async {
        for node in candidates.into_iter().take(MAX_CANDIDATES) {
            // A node that has just failed still counts as ready, and must not use up the time.
            if agents::send(cluster, &node, &Route::Survey, "[]".into(), SHORT_TIMEOUT)
                .await
                .is_err()
            {
                continue;
            }
            match agents::call::<u64>(cluster, &node, &Route::Hold, hold, LONG_TIMEOUT).await {
                Ok(_) => return Some(node),
                Err(error) => {
                    tracing::warn!(%error, digest = %hold.content.top.digest, "cannot copy a pushed image")
                }
            }
        }
        None
    };
    tokio::time::timeout(COPY_TIMEOUT, attempts).await.ok()?
}
