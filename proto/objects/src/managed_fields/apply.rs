//! What a write does to the owners of an object's fields, and the merge that server-side apply is.

use std::fmt;
use std::sync::LazyLock;

use serde_json::{Value, json};

use super::compare::compare;
use super::entries::{Entries, Identity, Operation};
use super::field_set::FieldSet;
use super::merge::merge;
use super::own::{check, fields, with_named};
use super::place::Place;
use super::remove::remove;
use super::{Malformed, last_applied};
use crate::meta;

/// Who owns the fields of an object that was there before anybody was asked.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// What nobody owns.
static OWNERLESS: LazyLock<FieldSet> = LazyLock::new(|| {
    let metadata = json!({".": {}, "f:name": {}, "f:namespace": {}, "f:creationTimestamp": {}, "f:selfLink": {}, "f:uid": {},
        "f:clusterName": {}, "f:generation": {}, "f:managedFields": {}, "f:resourceVersion": {},
        "f:annotations": {format!("f:{}", meta::TRACEPARENT): {}}});
    FieldSet::decode(&json!({"f:apiVersion": {}, "f:kind": {}, "f:metadata": metadata})).expect("a set of fields")
});

/// An object after an apply.
#[derive(Debug)]
pub struct Applied {
    pub object: Value,
    pub entries: Entries,
}

/// A field that another manager owns and that an apply would change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    pub with: Identity,
    pub path: String,
}

/// In upstream's words; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflicts(pub Vec<Conflict>);

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Conflicts(#[from] Conflicts),
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

/// Gives the fields that changed between `live` (of a new object: an empty one) and `new` to who changed them. An object whose
/// fields nobody owns stays so until it is applied.
pub fn update<'s>(
    schema: impl Into<Place<'s>>,
    live: &Value,
    new: &Value,
    entries: &mut Entries,
    who: &Identity,
    now: &str,
) -> Result<(), Malformed> {
    if entries.is_empty() && !meta::uid(live).is_empty() {
        return Ok(());
    }
    take(schema.into(), live, new, entries, who, now)
}

fn take(
    place: Place<'_>,
    live: &Value,
    new: &Value,
    entries: &mut Entries,
    who: &Identity,
    now: &str,
) -> Result<(), Malformed> {
    let mut changes = compare(place, live, new)?;
    changes.set.subtract(&OWNERLESS);
    for entry in entries.others(who) {
        entry.fields.subtract(&changes.set);
        entry.fields.subtract(&changes.removed);
    }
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

/// Merges `config` into `live`: sets what it names, and removes what its manager applied last time, no longer names, and nobody
/// else owns. Without `force`, a field that it would change and others own is a conflict.
pub fn apply<'s>(
    schema: impl Into<Place<'s>>,
    live: &Value,
    config: &Value,
    mut entries: Entries,
    who: &Identity,
    force: bool,
    now: &str,
) -> Result<Applied, Refusal> {
    let place = schema.into();
    check(place, config)?;
    if entries.is_empty() && !meta::uid(live).is_empty() {
        let before = Identity { manager: BEFORE_FIRST_APPLY.to_owned(), operation: Operation::Update, ..who.clone() };
        take(place, &json!({}), live, &mut entries, &before, now)?;
    }
    let mut applied = match merged(place, live, config, entries.clone(), who, force, now) {
        Err(Refusal::Conflicts(conflicts)) if who.manager == last_applied::MANAGER => {
            // What the same client applied in its old way is its own.
            let Some(own) = last_applied::fields(place, live, &who.api_version) else { return Err(conflicts.into()) };
            let left: Vec<_> = conflicts.0.into_iter().filter(|conflict| !own.contains(&conflict.path)).collect();
            if !left.is_empty() {
                return Err(Conflicts(left).into());
            }
            merged(place, live, config, entries, who, true, now)?
        }
        applied => applied?,
    };
    if who.manager == last_applied::MANAGER {
        last_applied::renew(&mut applied.object, config);
    }
    Ok(applied)
}

fn merged(
    place: Place<'_>,
    live: &Value,
    config: &Value,
    mut entries: Entries,
    who: &Identity,
    force: bool,
    now: &str,
) -> Result<Applied, Refusal> {
    let last = entries.find(who).map(|entry| entry.fields.clone()).unwrap_or_default();
    let object = merge(place, live, config)?;
    let own = entries.entry(who);
    own.who.api_version = who.api_version.clone();
    own.fields = fields(place, config)?;
    // Mostly a manager applies the fields that it applied before.
    let mut given_up = last.clone();
    given_up.subtract(&own.fields);
    let object = if given_up.is_empty() { object } else { prune(place, object, &entries, &last)? };

    let mut changes = compare(place, live, &object)?;
    changes.set.subtract(&OWNERLESS);
    let mut conflicts = Vec::new();
    for entry in entries.others(who) {
        let contested = entry.fields.common(&changes.set);
        if !force {
            let paths = contested.paths().into_iter();
            conflicts.extend(paths.map(|path| Conflict { with: entry.who.clone(), path }));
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
    if object != *live {
        own.time = now.to_owned();
    }
    entries.drop_empty();
    Ok(Applied { object, entries })
}

/// Removes what was applied last time, is not applied any more, and has no other owner.
fn prune(place: Place<'_>, merged: Value, entries: &Entries, last: &FieldSet) -> Result<Value, Malformed> {
    let without = |set: &FieldSet| Ok(remove(place, &merged, set)?.unwrap_or_else(|| json!({})));
    let named = |value: &Value| Ok::<_, Malformed>(with_named(&fields(place, value)?, place));
    let last = with_named(last, place);
    let all = named(&merged)?;

    let mut owned = named(&without(&last)?)?;
    for entry in &entries.0 {
        owned.add(&with_named(&entry.fields, place));
    }
    let mut ownerless = all.clone();
    ownerless.subtract(&owned);
    // What hangs below a removed field, and was never this manager's, keeps the field.
    let mut gone = all;
    gone.subtract(&named(&without(&ownerless)?)?);
    without(&gone.common(&last))
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.manager)?;
        if !self.subresource.is_empty() {
            write!(formatter, " with subresource {:?}", self.subresource)?;
        }
        match self.operation {
            Operation::Apply => Ok(()),
            Operation::Update => write!(formatter, " using {}", self.api_version),
        }
    }
}

impl fmt::Display for Conflicts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = &self.0[..] {
            return write!(formatter, "Apply failed with 1 conflict: conflict with {}: {}", only.with, only.path);
        }
        write!(formatter, "Apply failed with {} conflicts: ", self.0.len())?;
        for (place, of_one) in self.0.chunk_by(|left, right| left.with == right.with).enumerate() {
            write!(formatter, "{}conflicts with {}:", if place == 0 { "" } else { "\n" }, of_one[0].with)?;
            of_one.iter().try_for_each(|conflict| write!(formatter, "\n- {}", conflict.path))?;
        }
        Ok(())
    }
}

impl std::error::Error for Conflicts {}
