//! What was applied last time, is not applied any more, and has no other owner, goes.

use std::collections::BTreeMap;

use keelson_objects::field_set::FieldSet;
use serde_json::{Value, json};

use super::entries::{Entries, Entry};
use super::own::{fields, with_named};
use super::remove::remove;
use super::versions::{Versions, converted};
use super::{Malformed, Rejection, SchemaNode};

/// The merged object in one version.
struct Whole<'a> {
    node: SchemaNode<'a>,
    object: Value,
}

impl Whole<'_> {
    fn without(&self, set: &FieldSet) -> Result<Value, Malformed> {
        Ok(remove(self.node, &self.object, set)?.unwrap_or_else(|| json!({})))
    }

    /// The fields that a part of it lacks.
    fn beyond(&self, part: &Value) -> Result<FieldSet, Malformed> {
        let named = |value| Ok::<_, Malformed>(with_named(&fields(self.node, value)?, self.node));
        let mut lacking = named(&self.object)?;
        lacking.subtract(&named(part)?);
        Ok(lacking)
    }

    /// The part with the fields that have an owner.
    fn completed(&self, part: &Value, owned: &FieldSet) -> Result<Value, Malformed> {
        let mut ownerless = self.beyond(part)?;
        ownerless.subtract(&with_named(owned, self.node));
        self.without(&ownerless)
    }
}

/// Takes out all of `last`, and lets the owners of each version put theirs back. `own` is the
/// version of `merged`.
pub(super) async fn prune<'a>(
    versions: &impl Versions,
    merged: Value,
    entries: &'a Entries,
    last: &'a Entry,
    own: &'a str,
) -> Result<Value, Rejection> {
    let version_of = |entry: &'a Entry| {
        versions
            .other(&entry.who.api_version)
            .map_or(own, |_| &entry.who.api_version)
    };
    let mut owned: BTreeMap<&str, FieldSet> = BTreeMap::new();
    for entry in &entries.0 {
        owned
            .entry(version_of(entry))
            .or_default()
            .add(&entry.fields);
    }
    let whole = |version, [object]: [Value; 1]| Whole {
        node: versions.other(version).unwrap_or(versions.own()),
        object,
    };

    let former = version_of(last);
    let first = whole(
        former,
        converted(versions, [merged.clone()], own, former).await?,
    );
    let last = with_named(&last.fields, first.node);
    let mut part = first.completed(
        &first.without(&last)?,
        &owned.remove(former).unwrap_or_default(),
    )?;
    let mut present = former;
    for (version, owned) in owned {
        let next = whole(
            version,
            converted(versions, [merged.clone()], own, version).await?,
        );
        [part] = converted(versions, [part], present, version).await?;
        (part, present) = (next.completed(&part, &owned)?, version);
    }
    [part] = converted(versions, [part], present, former).await?;
    // What hangs below a removed field, and was never this manager's, keeps the field.
    let gone = first.beyond(&part)?.common(&last);
    if gone.is_empty() {
        return Ok(merged);
    }
    let [pruned] = converted(versions, [first.without(&gone)?], former, own).await?;
    Ok(pruned)
}
