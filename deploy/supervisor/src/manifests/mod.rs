//! Keeps the objects of the manifests directory applied, by server-side apply, and deletes them when their manifests go.
//!
//! Deleting is cautious. Nothing is deleted while any manifest has an error, nor an object that existed before its manifest, nor
//! one that another server's directory still has.

mod documents;
mod rest;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use keelson_cli::Result;
use keelson_process::Backoff;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Layout};
use crate::files;
use rest::Rest;

const POLL: Duration = Duration::from_secs(2);
/// After this long, what somebody has changed or deleted is put back.
const RESYNC: Duration = Duration::from_secs(60);
/// With the node's name, the field manager of one server.
const MANAGER: &str = "keelson-manifests-";
/// On an object that a manifest has created.
const CREATED: &str = "keelson.dev/created-by-manifest";

#[derive(Default, Serialize, Deserialize)]
struct State {
    /// URL paths of the objects that were applied, or were about to be.
    objects: BTreeSet<String>,
    errors: Vec<String>,
}

impl State {
    fn file(layout: &Layout) -> PathBuf {
        layout.state().join("manifests.json")
    }

    fn load(layout: &Layout) -> Self {
        files::json(&Self::file(layout)).unwrap_or_default()
    }

    fn save(&self, layout: &Layout) -> Result<()> {
        files::write(&Self::file(layout), &serde_json::to_vec(self).expect("texts are always JSON"), 0o600)
    }
}

/// Of the last attempt, for `keelson status`.
pub fn errors(layout: &Layout) -> Vec<String> {
    State::load(layout).errors
}

/// The supervisor's part; never returns.
pub async fn keep(layout: &Layout) {
    let (mut seen, mut due, mut was_whole) = (Vec::new(), Instant::now(), false);
    let mut backoff = Backoff::new(POLL * 2, RESYNC);
    loop {
        tokio::time::sleep(POLL).await;
        let stamps: Vec<_> = documents::paths(layout).into_iter().map(|file| (files::stamp(&file), file)).collect();
        // A file that has just changed may be half written.
        if stamps != seen {
            (seen, due, was_whole) = (stamps, Instant::now(), false);
            backoff.reset();
            continue;
        }
        if Instant::now() < due {
            continue;
        }
        let outcome = sync(layout).await;
        if let Err(error) = &outcome {
            tracing::warn!(%error, "cannot apply the manifests");
        }
        // A custom resource has to wait for its CustomResourceDefinition.
        was_whole |= outcome.is_ok_and(|is_whole| is_whole);
        due = Instant::now() + if was_whole { RESYNC } else { backoff.fail() };
    }
}

/// Returns whether everything went well.
async fn sync(layout: &Layout) -> Result<bool> {
    let mut state = State::load(layout);
    let (objects, mut errors) = documents::read(layout);
    if objects.is_empty() && errors.is_empty() && state.objects.is_empty() && state.errors.is_empty() {
        return Ok(true);
    }
    let cluster = Cluster::demand(layout)?;
    if !cluster.is_server() {
        return Ok(true);
    }
    let mut rest = Rest::connect(layout, &cluster, format!("{MANAGER}{}", cluster.node_names()[0])).await?;
    let mut wanted = Vec::new();
    for (origin, object) in objects {
        match rest.path_of(&object).await {
            Ok(path) => wanted.push((origin, path, object)),
            Err(error) => errors.push(format!("{origin}: {error}")),
        }
    }
    // Written down first, so that no object is forgotten if the supervisor dies.
    let gone: Vec<String> =
        state.objects.iter().filter(|old| !wanted.iter().any(|(_, path, _)| path == *old)).cloned().collect();
    state.objects.extend(wanted.iter().map(|(_, path, _)| path.clone()));
    state.save(layout)?;
    let mut uids = Vec::new();
    for (origin, path, object) in wanted {
        match apply(&rest, &path, object).await {
            Ok(applied) => uids.push(applied["metadata"]["uid"].clone()),
            Err(error) => errors.push(format!("{origin}: {error}")),
        }
    }
    for path in if errors.is_empty() { gone } else { Vec::new() } {
        match prune(&rest, &path, &uids).await {
            Ok(()) => drop(state.objects.remove(&path)),
            Err(error) => errors.push(format!("a removed manifest: {error}")),
        }
    }
    errors
        .iter()
        .filter(|error| !state.errors.contains(error))
        .for_each(|error| tracing::warn!(error, "a manifest is not applied"));
    state.errors = errors;
    state.save(layout).map(|()| state.errors.is_empty())
}

fn was_created(object: &Value) -> bool {
    object["metadata"]["annotations"][CREATED] == "true"
}

async fn apply(rest: &Rest, path: &str, mut object: Value) -> Result<Value> {
    let annotations = &mut object["metadata"]["annotations"];
    if rest.get(path).await?.is_none_or(|live| was_created(&live)) && (annotations.is_null() || annotations.is_object())
    {
        annotations[CREATED] = "true".into();
    }
    rest.apply(path, &object).await
}

/// `applied` has the UIDs of what the manifests have now: one object has a path for each version of its API.
async fn prune(rest: &Rest, path: &str, applied: &[Value]) -> Result<()> {
    let Some(live) = rest.get(path).await? else { return Ok(()) };
    let metadata = &live["metadata"];
    if !was_created(&live) || applied.contains(&metadata["uid"]) {
        return Ok(());
    }
    let mut managers =
        metadata["managedFields"].as_array().into_iter().flatten().filter_map(|entry| entry["manager"].as_str());
    if managers.any(|manager| manager.starts_with(MANAGER) && manager != rest.manager) {
        // Applying nothing gives up this server's share of it.
        let nothing =
            json!({ "apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": { "name": metadata["name"] } });
        return rest.apply(path, &nothing).await.map(drop);
    }
    tracing::info!(path, "deleting an object whose manifest is gone");
    rest.delete(path, &metadata["uid"]).await
}
