//! What the garbage collector took along with deleted objects. The history does not record why an
//! object was deleted, so it is worked out: a dependent named one of them as its owner before the
//! deletion, and still did at its own end.

use std::collections::{HashMap, HashSet};
use std::io;

use bytes::Bytes;
use serde::Deserialize;

use super::files::{Action, Filter, Moment, Readable, Record, View, Window};
use super::stored;

/// An object's place among owners and dependents. Nothing else of it is parsed.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Ownership {
    pub uid: String,
    owner_references: Vec<Owner>,
}

#[derive(Deserialize)]
struct Owner {
    uid: String,
}

impl Ownership {
    pub fn of(value: &[u8]) -> Ownership {
        #[derive(Deserialize)]
        struct Object {
            metadata: Ownership,
        }
        let object = serde_json::from_slice(value)
            .ok()
            .or_else(|| Object::deserialize(stored::parse(value)?).ok());
        object
            .map(|object: Object| object.metadata)
            .unwrap_or_default()
    }

    fn names(&self, owner: &str) -> bool {
        self.owner_references
            .iter()
            .any(|reference| reference.uid == owner)
    }
}

/// The indices of those `records` of the `moment` that went with the objects of the UIDs in
/// `deleted`, or are about to. `present` gives a key's value in the cluster now.
pub(super) fn taken_along(
    view: &View,
    moment: &Moment,
    records: &[&Readable],
    deleted: Vec<String>,
    present: impl Fn(&[u8]) -> Option<Bytes>,
) -> io::Result<Vec<usize>> {
    let mut then = HashMap::new();
    view.each_value(records, |index, value| {
        then.extend(
            Some((index, Ownership::of(value))).filter(|(_, it)| !it.owner_references.is_empty()),
        );
        Ok(())
    })?;
    let candidates = below(&deleted, &then, |_, _| true);
    let mut open: HashMap<Bytes, usize> = candidates
        .iter()
        .map(|index| (records[*index].record.key.clone(), *index))
        .collect();
    let mut last = HashMap::new();
    open.retain(|key, index| {
        let living = present(key)
            .map(|value| Ownership::of(&value))
            .filter(|now| now.uid == then[&*index].uid);
        living.map(|now| last.insert(*index, now)).is_none()
    });
    for span in view.spans.iter().filter(|span| span.until >= moment.time) {
        if open.is_empty() {
            break;
        }
        let is_later_deletion = |record: &Record| {
            record.action() == Action::Deleted && record.revision > moment.revision
        };
        let steps = view.steps(span, &Filter::ALL, |it| {
            is_later_deletion(it) && open.contains_key(&it.key[..])
        })?;
        // Only the owners' UIDs are read from these, and they are shown to nobody.
        let ends = steps.into_iter().filter_map(|step| {
            Some((
                open.remove(&step.after.record.key)?,
                Window::whole().admit(step.before?)?,
            ))
        });
        let (indices, ends): (Vec<usize>, Vec<Readable>) = ends.unzip();
        view.each_value(&Vec::from_iter(&ends), |index, value| {
            last.insert(indices[index], Ownership::of(value));
            Ok(())
        })?;
    }
    // One whose end lies in a gap is taken to have gone with its owner.
    Ok(below(&deleted, &then, |index, owner| {
        last.get(&index).is_none_or(|last| last.names(owner))
    }))
}

/// Returns the indexes of all direct and indirect dependents of `roots`, in ascending order.
/// `holds` says whether an object has kept its reference to an owner: one that was orphaned has
/// not, nor has one that another owner kept alive.
fn below(
    roots: &[String],
    objects: &HashMap<usize, Ownership>,
    holds: impl Fn(usize, &str) -> bool,
) -> Vec<usize> {
    let mut by_owner: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, object) in objects {
        object
            .owner_references
            .iter()
            .for_each(|owner| by_owner.entry(&owner.uid).or_default().push(*index));
    }
    let mut waiting: Vec<&str> = roots.iter().map(String::as_str).collect();
    let (mut seen, mut found) = (
        HashSet::<&str>::from_iter(waiting.iter().copied()),
        Vec::new(),
    );
    while let Some(owner) = waiting.pop() {
        for index in by_owner.remove(owner).unwrap_or_default() {
            if holds(index, owner) && seen.insert(&objects[&index].uid) {
                waiting.push(&objects[&index].uid);
                found.push(index);
            }
        }
    }
    found.sort_unstable();
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dependents_are_followed_until_one_was_released() {
        let owned = [
            ("child", "root"),
            ("grandchild", "child"),
            ("orphan", "root"),
            ("of-orphan", "orphan"),
            ("other", "else"),
            ("root", "grandchild"),
        ];
        let read = |(uid, owner)| {
            json!({ "metadata": { "uid": uid, "ownerReferences": [{ "uid": owner }] } }).to_string()
        };
        let objects = owned
            .map(read)
            .iter()
            .map(|text| Ownership::of(text.as_bytes()))
            .enumerate()
            .collect();
        assert_eq!(
            below(&["root".to_owned()], &objects, |index, _| owned[index].0
                != "orphan"),
            [0, 1]
        );
    }
}
