//! What a write does to the owners of an object's fields, and the merge that server-side apply is.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keelson_objects::field_set::FieldSet;
use keelson_objects::meta;
use serde_json::{Value, json};

use super::compare::{Changes, compare};
use super::entries::{Entries, Identity, Operation};
use super::last_applied;
use super::merge::merge;
use super::own::{check, fields};
use super::prune::prune;
use super::rejection::{Conflict, Conflicts, Rejection};
use super::versions::{Versions, converted};

/// The manager that owns the fields which an object had before its managed fields were tracked.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// What nobody owns.
static OWNERLESS: LazyLock<FieldSet> = LazyLock::new(|| {
    let metadata = json!({".": {}, "f:name": {}, "f:namespace": {}, "f:creationTimestamp": {}, "f:selfLink": {}, "f:uid": {},
        "f:clusterName": {}, "f:generation": {}, "f:managedFields": {}, "f:resourceVersion": {},
        "f:annotations": {format!("f:{}", meta::TRACEPARENT): {}}});
    FieldSet::decode(&json!({"f:apiVersion": {}, "f:kind": {}, "f:metadata": metadata}))
        .expect("a set of fields")
});

/// An object after an apply.
#[derive(Debug)]
pub struct Applied {
    pub object: Value,
    pub entries: Entries,
}

/// Gives the fields that changed between `live` (of a new object: an empty one) and `new` to who
/// changed them. An object whose fields nobody owns stays so until it is applied.
pub async fn update(
    versions: &impl Versions,
    live: &Value,
    new: &Value,
    entries: &mut Entries,
    who: &Identity,
    now: &str,
) -> Result<(), Rejection> {
    if entries.is_empty() && !meta::uid(live).is_empty() {
        return Ok(());
    }
    take(versions, live, new, entries, who, now).await
}

async fn take(
    versions: &impl Versions,
    live: &Value,
    new: &Value,
    entries: &mut Entries,
    who: &Identity,
    now: &str,
) -> Result<(), Rejection> {
    let effects = Effects::of(versions, live, new, entries, who).await?;
    for entry in entries.others(who) {
        let changes = effects.on(&entry.who);
        entry.fields.subtract(&changes.set);
        entry.fields.subtract(&changes.removed);
    }
    let changes = effects.own;
    if !changes.set.is_empty() || entries.find(who).is_some() {
        let own = entries.entry(who);
        own.fields.subtract(&changes.removed);
        if !changes.set.is_empty() {
            own.time = now.to_owned();
        }
        match own.fields.is_empty() {
            true => own.fields = changes.set,
            false => own.fields.add(&changes.set),
        }
    }
    entries.drop_empty();
    entries.join_oldest();
    Ok(())
}

/// Merges `config` into `live`: sets what it names, and removes what its manager applied last time,
/// no longer names, and nobody else owns. Without `force`, a field that it would change and others
/// own is a conflict.
pub async fn apply(
    versions: &impl Versions,
    live: &Value,
    config: &Value,
    mut entries: Entries,
    who: &Identity,
    force: bool,
    now: &str,
) -> Result<Applied, Rejection> {
    let node = versions.own();
    check(node, config)?;
    if entries.is_empty() && !meta::uid(live).is_empty() {
        let before = Identity {
            manager: BEFORE_FIRST_APPLY.to_owned(),
            operation: Operation::Update,
            ..who.clone()
        };
        take(versions, &json!({}), live, &mut entries, &before, now).await?;
    }
    if who.manager != last_applied::MANAGER {
        return merged(versions, live, config, entries, who, force, now).await;
    }
    let mut applied = match merged(versions, live, config, entries.clone(), who, force, now).await {
        Err(Rejection::Conflicts(conflicts)) => {
            // What the same client applied in its old way is its own.
            let Some(own) = last_applied::fields(node, live, &who.api_version) else {
                return Err(conflicts.into());
            };
            let left: Vec<_> = conflicts
                .0
                .into_iter()
                .filter(|conflict| !own.contains(&conflict.path))
                .collect();
            if !left.is_empty() {
                return Err(Conflicts(left).into());
            }
            merged(versions, live, config, entries, who, true, now).await?
        }
        applied => applied?,
    };
    last_applied::renew(&mut applied.object, config);
    Ok(applied)
}

async fn merged(
    versions: &impl Versions,
    live: &Value,
    config: &Value,
    mut entries: Entries,
    who: &Identity,
    force: bool,
    now: &str,
) -> Result<Applied, Rejection> {
    let (node, has_applied) = (versions.own(), entries.find(who).is_some());
    let mut object = merge(node, live, config)?;
    let own = entries.entry(who);
    let last_fields = std::mem::take(&mut own.fields);
    let mut last = own.clone();
    last.fields = last_fields;
    own.who.api_version = who.api_version.clone();
    own.fields = fields(node, config)?;
    if has_applied {
        // Mostly a manager applies the fields that it applied before.
        if !own.fields.covers(&last.fields) || last.who.api_version != who.api_version {
            object = prune(versions, object, &entries, &last, &who.api_version).await?;
        }
    }

    let effects = Effects::of(versions, live, &object, &entries, who).await?;
    let mut conflicts = Vec::new();
    for entry in entries.others(who) {
        let changes = effects.on(&entry.who);
        let contested = entry.fields.common(&changes.set);
        if !force {
            let paths = contested.paths().into_iter();
            conflicts.extend(paths.map(|path| Conflict {
                with: entry.who.clone(),
                path,
            }));
        }
        entry.fields.subtract(&contested);
        entry.fields.subtract(&changes.removed);
    }
    if !conflicts.is_empty() {
        conflicts.sort_by(|left, right| left.with.cmp(&right.with));
        return Err(Conflicts(conflicts).into());
    }
    let own = entries.entry(who);
    own.fields.subtract(&OWNERLESS);
    if !keelson_objects::value::equal(&object, live) {
        own.time = now.to_owned();
    }
    entries.drop_empty();
    Ok(Applied { object, entries })
}

/// What a write changes, under the names of each version in which somebody owns something.
struct Effects {
    own: Changes,
    others: BTreeMap<String, Changes>,
}

impl Effects {
    async fn of(
        versions: &impl Versions,
        live: &Value,
        new: &Value,
        entries: &Entries,
        who: &Identity,
    ) -> Result<Effects, Rejection> {
        let changes = |node, live: &Value, new: &Value| {
            let mut changes = compare(node, live, new)?;
            changes.set.subtract(&OWNERLESS);
            Ok::<_, Rejection>(changes)
        };
        let mut effects = Effects {
            own: changes(versions.own(), live, new)?,
            others: BTreeMap::new(),
        };
        if effects.own == Changes::default() || meta::uid(live).is_empty() {
            return Ok(effects);
        }
        for entry in &entries.0 {
            let version = &entry.who.api_version;
            if let Some(node) = versions
                .other(version)
                .filter(|_| !effects.others.contains_key(version))
            {
                let [live, new] = converted(
                    versions,
                    [live.clone(), new.clone()],
                    &who.api_version,
                    version,
                )
                .await?;
                effects
                    .others
                    .insert(version.clone(), changes(node, &live, &new)?);
            }
        }
        Ok(effects)
    }

    fn on(&self, owner: &Identity) -> &Changes {
        self.others.get(&owner.api_version).unwrap_or(&self.own)
    }
}
