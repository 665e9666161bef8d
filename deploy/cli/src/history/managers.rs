//! Gives the fields of an object that was written back to the managers that had them.
//!
//! A write makes its sender the manager of all that it sets, whatever `managedFields` it sends.
//! Helm and `kubectl apply --server-side` would then meet conflicts, and remove nothing. So a
//! second write follows, which changes `managedFields` alone.

use keelson_objects::field_set::FieldSet;
use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::Result;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::named::{Named, Writer};

/// Controllers may write the object's status between a read and an update.
pub const ATTEMPTS: usize = 10;

fn entries(object: &Value) -> &[Value] {
    object["metadata"]["managedFields"]
        .as_array()
        .map_or(&[], Vec::as_slice)
}

pub fn has(object: &Value, manager: &str) -> bool {
    entries(object)
        .iter()
        .any(|entry| entry["manager"] == manager)
}

/// `present` is the object as it was just written. Returns a note if the server refuses.
pub async fn hand_back(
    remote: &Remote,
    named: &Named,
    earlier: &Value,
    mut present: Value,
    writer: Writer,
) -> Result<Option<String>> {
    let (uid, mut rejection) = (meta::uid(&present).to_owned(), String::new());
    for _ in 0..ATTEMPTS {
        let wanted = merged(entries(earlier), entries(&present), writer.manager);
        if meta::uid(&present) != uid || wanted == entries(&present) {
            return Ok(None);
        }
        // A list without entries would count as left out.
        present["metadata"]["managedFields"] = if wanted.is_empty() {
            json!([{}])
        } else {
            wanted.into()
        };
        let Err((code, error)) = named.send(remote, Method::PUT, &present, writer).await? else {
            return Ok(None);
        };
        rejection = error.to_string();
        match named.send(remote, Method::GET, &present, writer).await? {
            Ok(newer) if code == StatusCode::CONFLICT => present = newer,
            _ => break,
        }
    }
    Ok(Some(format!(
        "its field managers do not come back, so the next server-side apply needs --force-conflicts: {rejection}"
    )))
}

/// The earlier managers get their fields. The present ones keep the status, and what nobody had
/// then, such as a new finalizer.
fn merged(earlier: &[Value], present: &[Value], own: &str) -> Vec<Value> {
    let fields = |entry: &Value| FieldSet::decode(&entry["fieldsV1"]).unwrap_or_default();
    let mut merged: Vec<Value> = earlier
        .iter()
        .filter(|entry| entry["subresource"] != "status")
        .cloned()
        .collect();
    let mut taken = FieldSet::default();
    merged.iter().for_each(|entry| taken.add(&fields(entry)));
    for entry in present.iter().filter(|entry| entry["manager"] != own) {
        if entry["subresource"] == "status" {
            merged.push(entry.clone());
            continue;
        }
        let mut kept = fields(entry);
        kept.subtract(&taken);
        let is_same = |other: &&mut Value| {
            ["manager", "operation", "subresource"]
                .iter()
                .all(|field| other[field] == entry[field])
                && (entry["operation"] == "Apply" || other["apiVersion"] == entry["apiVersion"])
        };
        match merged.iter_mut().find(is_same) {
            _ if kept.is_empty() => {}
            Some(same) => {
                kept.add(&fields(same));
                same["fieldsV1"] = kept.encode();
            }
            None => {
                let mut entry = entry.clone();
                entry["fieldsV1"] = kept.encode();
                merged.push(entry);
            }
        }
    }
    merged
}

/// An owner reference is listed under its UID.
pub fn follow_owner(object: &mut Value, old_uid: &str, new_uid: &str) {
    let key = |uid: &str| format!("k:{}", json!({ "uid": uid }));
    for entry in object
        .pointer_mut("/metadata/managedFields")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        let owners = entry
            .pointer_mut("/fieldsV1/f:metadata/f:ownerReferences")
            .and_then(Value::as_object_mut);
        if let Some(owners) = owners
            && let Some(fields) = owners.shift_remove(&key(old_uid))
        {
            owners.insert(key(new_uid), fields);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(manager: &str, fields: &[&str]) -> Value {
        let fields: Value = fields
            .iter()
            .map(|name| (format!("f:{name}"), json!({})))
            .collect();
        let mut entry = json!({ "manager": manager, "operation": "Apply", "fieldsV1": fields });
        if manager == "controller" {
            entry["subresource"] = "status".into();
        }
        entry
    }

    #[test]
    fn earlier_managers_get_their_fields_and_later_ones_keep_the_rest() {
        let earlier = [
            entry("helm", &["a", "b"]),
            entry("operator", &["c"]),
            entry("controller", &["old"]),
        ];
        let present = [
            entry("own", &["a"]),
            entry("edit", &["b"]),
            entry("operator", &["finalizer"]),
            entry("later", &["d"]),
            entry("controller", &["new"]),
        ];
        let expected = [
            entry("helm", &["a", "b"]),
            entry("operator", &["c", "finalizer"]),
            entry("later", &["d"]),
            entry("controller", &["new"]),
        ];
        assert_eq!(merged(&earlier, &present, "own"), expected);
    }

    #[test]
    fn the_manager_of_an_owner_reference_follows_its_uid() {
        let object = |key: &str| json!({ "metadata": { "managedFields": [{ "fieldsV1": { "f:metadata": { "f:ownerReferences": { key: {} } } } }] } });
        let mut followed = object(r#"k:{"uid":"old"}"#);
        follow_owner(&mut followed, "old", "new");
        assert_eq!(followed, object(r#"k:{"uid":"new"}"#));
    }
}
