//! All that the suite does to the objects of a kind, as one routine: it is the sum of the variants
//! that its specs have.

use std::collections::BTreeMap;

use keelson_harness::Result;
use serde_json::{Value, json};

use super::collection::{
    APPLY, Collection, MERGE, OPERATIONS, assert_has, each, has, merge, merged, name_of, version_of,
};
use super::stage::Stage;
use super::watch::Watch;

pub struct LifeCycle {
    pub kind: &'static str,
    /// What each object is created with.
    pub object: Value,
    /// Where the server may not choose them.
    pub names: Vec<String>,
    /// The media types of the patches. Each is tried on an object of its own.
    pub patches: &'static [&'static str],
    /// What a patch changes besides a label, and what an update changes after it.
    pub changes: [Value; 2],
    /// The same for the status.
    pub statuses: Option<[Value; 2]>,
}

impl LifeCycle {
    pub fn of(kind: &'static str, object: Value) -> Self {
        Self {
            kind,
            object,
            names: Vec::new(),
            patches: &[MERGE],
            changes: [json!({}), json!({})],
            statuses: None,
        }
    }

    /// Runs the life cycle in JSON, and again in protobuf.
    pub fn run(&self, stage: &Stage) -> Result<()> {
        let mut all = stage.all(self.kind);
        self.is_discovered(stage, &all)?;
        let ours = format!("?labelSelector=spec={}", stage.name);
        let outcome = self.live(stage, &all, &ours).and_then(|()| {
            all.in_protobuf = true;
            self.live(stage, &all, &ours)
                .map_err(|error| format!("in protobuf: {error}").into())
        });
        outcome.inspect_err(|_| drop(all.delete(&ours)))
    }

    fn is_discovered(&self, stage: &Stage, all: &Collection) -> Result<()> {
        let get = |path: &str| stage.kubectl.api.call("GET", path, None);
        if let Some((group, _)) = all.version.split_once('/') {
            let offers = |group: &Value| {
                each(&group["versions"]).any(|version| version["groupVersion"] == all.version)
            };
            assert!(
                each(&get("/apis")?["groups"]).any(offers),
                "/apis lacks {}",
                all.version
            );
            assert!(
                offers(&get(&format!("/apis/{group}"))?),
                "its group lacks {}",
                all.version
            );
        }
        let listed = get(&all.root())?;
        for name in [all.plural()]
            .into_iter()
            .chain(self.statuses.as_ref().map(|_| all.plural() + "/status"))
        {
            assert!(
                each(&listed["resources"]).any(|resource| resource["name"] == name),
                "{name} is not in {listed}"
            );
        }
        Ok(())
    }

    fn live(&self, stage: &Stage, all: &Collection, ours: &str) -> Result<()> {
        let informers = [all.inform(ours)?, all.of_all_namespaces().inform(ours)?];
        let created = self.create(stage, all)?;
        let mut names: Vec<_> = created.iter().map(name_of).collect();
        names.sort_unstable();
        assert_eq!(all.of_all_namespaces().names(ours)?, names);
        assert_eq!(all.names(ours)?, names);

        let mut watch = all.watch(&format!(
            "{ours}&resourceVersion={}",
            version_of(&all.get(ours)?)?
        ))?;
        for (media, object) in self.patches.iter().zip(&created) {
            let patched = self.change(all, media, object)?;
            watch.until(|change, seen| {
                assert_eq!(change, "MODIFIED", "{seen}");
                seen["metadata"]["resourceVersion"] == patched["metadata"]["resourceVersion"]
            })?;
        }

        all.delete(names[0])?;
        goes(all, names[0])?;
        assert_eq!(all.names(ours)?, names[1..]);
        all.delete(ours)?;
        names.iter().try_for_each(|name| goes(all, name))?;
        assert_eq!(all.names(ours)?, [""; 0]);
        informers
            .into_iter()
            .try_for_each(|informer| has_seen_the_lives(informer, names.len()))
    }

    fn create(&self, stage: &Stage, all: &Collection) -> Result<Vec<Value>> {
        let mut namings: Vec<_> = self
            .names
            .iter()
            .map(|name| json!({ "name": name }))
            .collect();
        if namings.is_empty() {
            namings.resize(
                self.patches.len().max(3),
                json!({ "generateName": format!("{}-", stage.name) }),
            );
        }
        let create = |naming| {
            let metadata = merged(naming, json!({ "labels": { "spec": stage.name } }));
            let created = all.create(&merged(
                self.object.clone(),
                json!({ "metadata": metadata }),
            ))?;
            assert_eq!(
                all.get(name_of(&created))?["metadata"]["uid"],
                created["metadata"]["uid"]
            );
            Ok(created)
        };
        namings.into_iter().map(create).collect()
    }

    /// Patches and updates the object and its status. Returns what the first patch made of it.
    fn change(&self, all: &Collection, media: &str, created: &Value) -> Result<Value> {
        let name = name_of(created);
        let labelled = |change: &Value, how| {
            merged(
                json!({ "metadata": { "labels": { "last": how } } }),
                change.clone(),
            )
        };
        let changes = [
            labelled(&self.changes[0], "patched"),
            labelled(&self.changes[1], "updated"),
        ];
        let patched = patch_and_update(all, name, media, created, changes)?;
        if let Some(statuses) = &self.statuses {
            let target = format!("{name}/status");
            let read = all.get(&target)?;
            assert_has(
                &read,
                &all.typed(json!({ "metadata": { "uid": created["metadata"]["uid"] } })),
            );
            assert!(
                !has(&read["status"], &statuses[0]),
                "the patch would change nothing of {read}"
            );
            patch_and_update(
                all,
                &target,
                media,
                &read,
                statuses.clone().map(|status| json!({ "status": status })),
            )?;
        }
        Ok(patched)
    }
}

fn patch_and_update(
    all: &Collection,
    target: &str,
    media: &str,
    old: &Value,
    changes: [Value; 2],
) -> Result<Value> {
    let [first, second] = changes;
    let patch = match media {
        OPERATIONS => additions("", &first).into(),
        APPLY => {
            let identity =
                json!({ "metadata": { "name": name_of(old), "uid": old["metadata"]["uid"] } });
            merged(all.typed(identity), first.clone())
        }
        _ => first.clone(),
    };
    let patched = all.patch(target, media, &patch)?;
    assert_has(&patched, &first);
    let updated = all.update(target, |object| merge(object, &second))?;
    assert_has(&updated, &second);
    let versions = [
        version_of(old)?,
        version_of(&patched)?,
        version_of(&updated)?,
    ];
    assert!(
        versions.is_sorted_by(|one, next| one < next),
        "{target} had the versions {versions:?}"
    );
    Ok(patched)
}

/// The operations of a JSON patch that add each leaf. They count on the maps above it being there,
/// even empty ones.
fn additions(path: &str, change: &Value) -> Vec<Value> {
    match change.as_object().filter(|entries| !entries.is_empty()) {
        Some(entries) => entries
            .iter()
            .flat_map(|(key, value)| additions(&format!("{path}/{key}"), value))
            .collect(),
        None => vec![json!({ "op": "add", "path": path, "value": change })],
    }
}

/// Only a finalizer may keep what was deleted, and not for good.
fn goes(all: &Collection, name: &str) -> Result<()> {
    let Some(object) = all.find(name)? else {
        return Ok(());
    };
    let metadata = &object["metadata"];
    assert!(
        metadata["deletionTimestamp"].is_string() && metadata["finalizers"].is_array(),
        "{object} is still there"
    );
    all.until_gone(name)
}

/// Checks that the informer saw each of `count` objects added, changed and deleted, in
/// resourceVersion order.
fn has_seen_the_lives(mut informer: Watch, count: usize) -> Result<()> {
    let (mut lives, mut versions) = (BTreeMap::<String, Vec<String>>::new(), Vec::new());
    informer.until(|change, object| {
        lives
            .entry(name_of(object).to_owned())
            .or_default()
            .push(change.to_owned());
        versions.push(version_of(object));
        lives
            .values()
            .flatten()
            .filter(|change| *change == "DELETED")
            .count()
            == count
    })?;
    let versions = versions.into_iter().collect::<Result<Vec<_>>>()?;
    assert!(
        versions.is_sorted(),
        "an informer saw the versions {versions:?}"
    );
    for (name, mut life) in lives {
        life.dedup_by(|next, one| one == next && one == "MODIFIED");
        assert!(
            life == ["ADDED", "DELETED"] || life == ["ADDED", "MODIFIED", "DELETED"],
            "{name} was {life:?}"
        );
    }
    Ok(())
}
