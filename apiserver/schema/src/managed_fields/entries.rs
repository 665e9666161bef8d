//! The list `metadata.managedFields`.

use keelson_objects::field_set::FieldSet;
use keelson_objects::value::{equal, member};
use serde_json::{Map, Value};

/// So many entries of updates an object keeps; the oldest are joined then.
const UPDATERS: usize = 10;
/// Whom the joined ones belong to.
const ANCIENT: &str = "ancient-changes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Apply,
    Update,
}

/// The identity of a field manager: its name, its operation, and the API version that it writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    pub manager: String,
    pub operation: Operation,
    pub api_version: String,
    /// Empty for the main resource.
    pub subresource: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub who: Identity,
    /// RFC 3339; empty where none is known.
    pub time: String,
    pub fields: FieldSet,
    /// The fields below those members of the object that the write leaves alone, as they are
    /// stored.
    untouched: Vec<(String, Value)>,
}

/// One entry for each who.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entries(pub(super) Vec<Entry>);

/// A client that sends this wants nobody to own anything any more: an empty list, or one empty
/// entry.
pub fn is_reset(managed_fields: &Value) -> bool {
    match managed_fields.as_array().map(Vec::as_slice) {
        Some([]) => true,
        Some([only]) => only.as_object().is_some_and(Map::is_empty),
        _ => false,
    }
}

impl Identity {
    /// Returns true if both are the same manager. For an apply, the API version does not matter.
    fn is(&self, other: &Identity) -> bool {
        self.manager == other.manager
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }
}

impl Entries {
    /// Reads `metadata.managedFields`, in which null is nothing.
    pub fn decode(managed_fields: &Value) -> Result<Entries, String> {
        let entries = managed_fields
            .as_array()
            .map_or(&[][..], Vec::as_slice)
            .iter()
            .enumerate();
        entries
            .map(|(index, entry)| Entry::decode(index, entry))
            .collect::<Result<_, _>>()
            .map(Entries)
    }

    /// The same of a stored list, for nothing but an [`update`](super::update) from `live` to `new`
    /// by a writer of `api_version`. Most writes change one member, such as the status, and the
    /// owners of the others need not be read to be written again.
    pub fn decode_for_update(
        mut managed_fields: Value,
        live: &Value,
        new: &Value,
        api_version: &str,
    ) -> Result<Entries, String> {
        let entries = managed_fields
            .as_array_mut()
            .map_or(&mut [][..], Vec::as_mut_slice);
        // Entries that are joined, or compared in another version, are needed whole.
        if entries.len() >= UPDATERS
            || entries
                .iter()
                .any(|entry| entry["apiVersion"] != api_version)
        {
            return Entries::decode(&managed_fields);
        }
        let stays = |key: &str| {
            let both = key
                .strip_prefix("f:")
                .and_then(|name| Some((name, member(live, name)?, member(new, name)?)));
            match both {
                Some(("metadata", Value::Object(live), Value::Object(new))) => {
                    let compared = live.iter().filter(|(name, _)| *name != "managedFields");
                    compared.clone().count() == new.len()
                        && compared
                            .into_iter()
                            .all(|(name, value)| new.get(name) == Some(value))
                }
                Some((_, live, new)) => equal(live, new),
                None => false,
            }
        };
        let decode = |(index, entry): (usize, &mut Value)| {
            let mut untouched = Vec::new();
            if let Some(fields) = entry.get_mut("fieldsV1").and_then(Value::as_object_mut) {
                fields.retain(|key, below| {
                    let is_untouched = stays(key);
                    if is_untouched {
                        untouched.push((key.clone(), below.take()));
                    }
                    !is_untouched
                });
            }
            Ok(Entry {
                untouched,
                ..Entry::decode(index, entry)?
            })
        };
        entries
            .iter_mut()
            .enumerate()
            .map(decode)
            .collect::<Result<_, _>>()
            .map(Entries)
    }

    /// None where there are no entries.
    pub fn encode(mut self) -> Option<Value> {
        if self.0.is_empty() {
            return None;
        }
        self.0
            .sort_by(|left, right| left.order().cmp(&right.order()));
        Some(self.0.into_iter().map(Entry::encode).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn find(&self, who: &Identity) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.who.is(who))
    }

    /// The entry of this one, made if there is none.
    pub(super) fn entry(&mut self, who: &Identity) -> &mut Entry {
        let index = self
            .0
            .iter()
            .position(|entry| entry.who.is(who))
            .unwrap_or_else(|| {
                self.0.push(Entry {
                    who: who.clone(),
                    time: String::new(),
                    fields: FieldSet::default(),
                    untouched: Vec::new(),
                });
                self.0.len() - 1
            });
        &mut self.0[index]
    }

    pub(super) fn others(&mut self, who: &Identity) -> impl Iterator<Item = &mut Entry> {
        self.0.iter_mut().filter(|entry| !entry.who.is(who))
    }

    pub(super) fn drop_empty(&mut self) {
        self.0
            .retain(|entry| !entry.fields.is_empty() || !entry.untouched.is_empty());
    }

    /// Joins the oldest updates of each version until few enough are left.
    pub(super) fn join_oldest(&mut self) {
        let is_update = |entry: &Entry| entry.who.operation == Operation::Update;
        let mut count = self.0.iter().filter(|entry| is_update(entry)).count();
        if count <= UPDATERS {
            return;
        }
        let (mut updates, mut kept): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.0).into_iter().partition(is_update);
        updates.sort_by(|left, right| (&left.time, &left.who).cmp(&(&right.time, &right.who)));
        let mut joined: Vec<Entry> = Vec::new();
        for entry in updates {
            let bucket = joined
                .iter_mut()
                .find(|bucket| bucket.who.api_version == entry.who.api_version);
            match bucket {
                Some(bucket) if count > UPDATERS => {
                    bucket.who.manager = ANCIENT.to_owned();
                    bucket.who.subresource = String::new();
                    bucket.fields.add(&entry.fields);
                    bucket.time = entry.time;
                    count -= 1;
                }
                _ => joined.push(entry),
            }
        }
        kept.append(&mut joined);
        self.0 = kept;
    }
}

impl Entry {
    fn decode(index: usize, entry: &Value) -> Result<Entry, String> {
        let text = |field: &str| {
            entry
                .get(field)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let operation = match text("operation").as_str() {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return Err("operation must be `Apply` or `Update`".to_owned()),
        };
        let api_version = text("apiVersion");
        if api_version.is_empty() {
            return Err("apiVersion must not be empty".to_owned());
        }
        match text("fieldsType").as_str() {
            "FieldsV1" => {}
            "" => {
                return Err(format!(
                    "missing fieldsType in managed fields entry {index}"
                ));
            }
            other => {
                return Err(format!(
                    "invalid fieldsType {other:?} in managed fields entry {index}"
                ));
            }
        }
        let fields = match entry.get("fieldsV1") {
            None | Some(Value::Null) => FieldSet::default(),
            Some(fields) => {
                FieldSet::decode(fields).ok_or("error decoding set: it is no set of fields")?
            }
        };
        let who = Identity {
            manager: text("manager"),
            operation,
            api_version,
            subresource: text("subresource"),
        };
        Ok(Entry {
            who,
            time: text("time"),
            fields,
            untouched: Vec::new(),
        })
    }

    fn order(&self) -> (Operation, &str, &Identity) {
        (self.who.operation, &self.time, &self.who)
    }

    /// Without `json!`, which would copy the whole set once more.
    fn encode(self) -> Value {
        let operation = if self.who.operation == Operation::Apply {
            "Apply"
        } else {
            "Update"
        };
        let mut fields = self.fields.encode();
        if let Some(fields) = fields
            .as_object_mut()
            .filter(|_| !self.untouched.is_empty())
        {
            fields.extend(self.untouched);
            fields.sort_keys();
        }
        let members: [(&str, Value); 7] = [
            ("manager", self.who.manager.into()),
            ("operation", operation.into()),
            ("apiVersion", self.who.api_version.into()),
            ("time", self.time.into()),
            ("fieldsType", "FieldsV1".into()),
            ("fieldsV1", fields),
            ("subresource", self.who.subresource.into()),
        ];
        let mut entry = Map::with_capacity(members.len());
        for (name, value) in members {
            if value.as_str() != Some("") {
                entry.insert(name.to_owned(), value);
            }
        }
        Value::Object(entry)
    }
}
