//! Keeps the objects of the manifests directory applied, by server-side apply, and deletes them
//! when their manifests go.
//!
//! Deleting is cautious. Nothing is deleted while any manifest has an error, nor an object that
//! existed before its manifest, nor one that another server's directory still has. An object that
//! takes others or data along is deleted only for a shared manifest, whose removal needs `--prune`:
//! a file of the server's own directory may just have been renamed.
//!
//! Where the manifests of two servers disagree, the file that was written last wins, and the other
//! server reports it. So a change can be made on one server after the other.

mod documents;
mod rest;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_membership::fleet;
use keelson_process::{Backoff, next_poll};
use keelson_terminal::{Error, Result};
use rest::Rest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const POLL: Duration = Duration::from_secs(2);
/// After this long, what somebody has changed or deleted is put back.
const RESYNC: Duration = Duration::from_secs(60);
/// With the node's name, the field manager of one server.
const MANAGER: &str = "keelson-manifests-";
/// On an object that a manifest has created.
const CREATED: &str = "keelson.dev/created-by-manifest";
/// The kinds whose deletion destroys data, or objects that no manifest has.
const CONTAINERS: [&str; 5] = [
    "CustomResourceDefinition",
    "Namespace",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "VolumeSnapshot",
];

#[derive(Default, Serialize, Deserialize)]
struct State {
    /// URL paths of the objects that were applied, or were about to be.
    objects: BTreeSet<String>,
    errors: Vec<String>,
    /// The stamp that each object's file had when it was last applied, keyed by URL path.
    #[serde(default)]
    applied: BTreeMap<String, Option<String>>,
    /// URL paths of the objects whose last manifest was one of the shared settings.
    #[serde(default)]
    shared: BTreeSet<String>,
}

impl State {
    fn file(layout: &Layout) -> PathBuf {
        layout.state().join("manifests.json")
    }

    fn load(layout: &Layout) -> Result<Self> {
        files::json_or_default(&Self::file(layout))
    }

    fn save(&self, layout: &Layout) -> Result<()> {
        files::write(
            &Self::file(layout),
            &serde_json::to_vec(self).expect("texts are always JSON"),
            0o600,
        )
    }
}

/// Returns the errors of the last attempt, for `keelson status`.
pub fn errors(layout: &Layout) -> Vec<String> {
    State::load(layout).map_or_else(|error| vec![error.to_string()], |state| state.errors)
}

/// Returns the file that exists while the shared settings may still go back. Nothing is deleted
/// meanwhile, because that cannot be undone.
pub fn provisional_mark(layout: &Layout) -> PathBuf {
    fleet::path(layout, "provisional")
}

/// The supervisor's part; never returns.
pub async fn keep(layout: &Layout) {
    let (mut seen, mut due, mut was_whole) = (Vec::new(), Instant::now(), false);
    let mut backoff = Backoff::new(POLL * 2, RESYNC);
    loop {
        next_poll(POLL).await;
        let watched = documents::paths(layout)
            .unwrap_or_default()
            .into_iter()
            .chain([provisional_mark(layout)]);
        let stamps: Vec<_> = watched.map(|file| (files::stamp(&file), file)).collect();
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
    let mut state = State::load(layout)?;
    // Before the files are read, so that an edit in between counts as new at the next round.
    let stamps: BTreeMap<_, _> = documents::paths(layout)
        .unwrap_or_default()
        .into_iter()
        .map(|file| (file.clone(), files::stamp(&file)))
        .collect();
    let (objects, mut errors) = documents::read(layout);
    let is_provisional = files::exists(&provisional_mark(layout))?;
    if objects.is_empty()
        && errors.is_empty()
        && state.objects.is_empty()
        && state.errors.is_empty()
    {
        return Ok(true);
    }
    let cluster = Cluster::demand(layout)?;
    if !cluster.is_server() {
        return Ok(true);
    }
    let mut rest = Rest::connect(
        layout,
        &cluster,
        format!("{MANAGER}{}", cluster.node_names()[0]),
    )
    .await?;
    let mut wanted: Vec<(String, String, Value)> = Vec::new();
    for (origin, object) in objects {
        match rest.path_of(&object).await {
            Ok(path) => {
                // Each would undo the other at every round.
                for (earlier, _, other) in wanted.extract_if(.., |(_, known, _)| *known == path) {
                    if other != object {
                        errors.push(format!(
                            "{earlier}: not applied, since {origin} has {} too",
                            described(&object)
                        ));
                    }
                }
                wanted.push((origin, path, object));
            }
            Err(error) => errors.push(format!("{origin}: {error}")),
        }
    }
    // Written down first, so that no object is forgotten if the supervisor dies.
    let gone: Vec<String> = state
        .objects
        .iter()
        .filter(|old| !wanted.iter().any(|(_, path, _)| path == *old))
        .cloned()
        .collect();
    state
        .objects
        .extend(wanted.iter().map(|(_, path, _)| path.clone()));
    for (origin, path, _) in &wanted {
        if Path::new(origin).starts_with(layout.shared_settings()) {
            state.shared.insert(path.clone());
        } else {
            state.shared.remove(path);
        }
    }
    state.save(layout)?;
    let mut uids = Vec::new();
    for (origin, path, object) in wanted {
        let stamp = origin
            .rsplit_once(':')
            .and_then(|(file, _line)| stamps.get(Path::new(file)).cloned()?);
        match apply(
            &rest,
            &path,
            object,
            state.applied.get(&path) != Some(&stamp),
        )
        .await
        {
            Ok(applied) => {
                uids.push(applied["metadata"]["uid"].clone());
                state.applied.insert(path, stamp);
            }
            Err(error) => errors.push(format!("{origin}: {error}")),
        }
    }
    if is_provisional && !gone.is_empty() {
        errors.push(
            "removed objects stay until the rollout of the shared settings has ended".to_owned(),
        );
    }
    for path in if errors.is_empty() { gone } else { Vec::new() } {
        match prune(&rest, &path, &uids, state.shared.contains(&path)).await {
            Ok(()) => drop(state.objects.remove(&path)),
            Err(error) => errors.push(format!("a removed manifest: {error}")),
        }
    }
    errors
        .iter()
        .filter(|error| !state.errors.contains(error))
        .for_each(|error| tracing::warn!(error, "a manifest is not applied"));
    state.errors = errors;
    state.applied.retain(|path, _| state.objects.contains(path));
    state.shared.retain(|path| state.objects.contains(path));
    state.save(layout).map(|()| state.errors.is_empty())
}

fn was_created(object: &Value) -> bool {
    object["metadata"]["annotations"][CREATED] == "true"
}

fn described(object: &Value) -> String {
    let [kind, name] = [&object["kind"], &object["metadata"]["name"]]
        .map(|text| text.as_str().unwrap_or_default());
    format!("{kind} {name}")
}

/// It overwrites changes by hand, and those of another server's manifest only if its own file
/// `is_new`.
async fn apply(rest: &Rest, path: &str, mut object: Value, is_new: bool) -> Result<Value> {
    let annotations = &mut object["metadata"]["annotations"];
    if rest.get(path).await?.is_none_or(|live| was_created(&live))
        && (annotations.is_null() || annotations.is_object())
    {
        annotations[CREATED] = "true".into();
    }
    if !is_new {
        let causes = match rest.apply_without_force(path, &object).await? {
            Ok(applied) => return Ok(applied),
            Err(causes) => causes,
        };
        for (server, fields) in fields_by_server(&causes) {
            // One that was removed from the cluster has no say any more.
            if rest
                .get(&format!("/api/v1/nodes/{server}"))
                .await?
                .is_some()
            {
                let (object, fields) = (described(&object), fields.join(", "));
                return Err(Error::new(format!(
                    "not applied: a newer manifest on {server} gives {object} another {fields}"
                ))
                .hint("make the two files agree, or touch this one to let it win"));
            }
        }
    }
    rest.apply(path, &object).await
}

/// From the causes of a conflict, whose messages are like `conflict with "MANAGER"`. Only a few
/// fields of each are named.
fn fields_by_server(causes: &[Value]) -> BTreeMap<&str, Vec<&str>> {
    const NAMED: usize = 5;
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for cause in causes {
        let server = cause["message"]
            .as_str()
            .and_then(|message| message.split('"').nth(1)?.strip_prefix(MANAGER));
        if let Some(fields) = server
            .map(|server| all.entry(server).or_default())
            .filter(|fields| fields.len() < NAMED)
        {
            fields.extend(cause["field"].as_str());
        }
    }
    all
}

/// `applied` has the UIDs of what the manifests have now: one object has a path for each version of
/// its API.
async fn prune(rest: &Rest, path: &str, applied: &[Value], was_shared: bool) -> Result<()> {
    let Some(live) = rest.get(path).await? else {
        return Ok(());
    };
    let metadata = &live["metadata"];
    if !was_created(&live) || applied.contains(&metadata["uid"]) {
        return Ok(());
    }
    let mut managers = metadata["managedFields"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|entry| entry["manager"].as_str());
    if managers.any(|manager| manager.starts_with(MANAGER) && manager != rest.manager) {
        // Applying nothing gives up this server's share of it. Without the resourceVersion, the
        // last two servers could do that at once, and neither would delete it.
        let metadata =
            json!({ "name": metadata["name"], "resourceVersion": metadata["resourceVersion"] });
        let nothing =
            json!({ "apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": metadata });
        return rest.apply(path, &nothing).await.map(drop);
    }
    if !was_shared && CONTAINERS.iter().any(|kind| live["kind"] == *kind) {
        tracing::info!(
            path,
            "keeping an object whose manifest is gone; delete it with kubectl"
        );
        return Ok(());
    }
    tracing::info!(path, "deleting an object whose manifest is gone");
    rest.delete(path, &metadata["uid"]).await
}
